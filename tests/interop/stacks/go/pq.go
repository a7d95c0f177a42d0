package main

import (
	"database/sql"

	_ "github.com/lib/pq"
)

func pay(tx *sql.Tx, id int, key string, payload []byte) error {
	// block 2
}

func inTransaction(url string, id int, key string, payload []byte, commits bool) {
	db, err := sql.Open("postgres", url)
	check(err)
	tx, err := db.Begin()
	check(err)
	defer tx.Rollback()
	check(pay(tx, id, key, payload))
	if commits {
		check(tx.Commit())
	}
}
