package main

import (
	"github.com/jinzhu/gorm"
	_ "github.com/lib/pq"
)

type Order struct {
	ID     int
	Status string
}

func pay(tx *gorm.DB, id int, key string, payload []byte) error {
	// block 5
}

func inTransaction(url string, id int, key string, payload []byte, commits bool) {
	db, err := gorm.Open("postgres", url)
	check(err)
	tx := db.Begin()
	check(pay(tx, id, key, payload))
	if commits {
		check(tx.Commit().Error)
	} else {
		check(tx.Rollback().Error)
	}
}
