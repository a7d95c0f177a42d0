package main

import (
	"database/sql"
	"os"
	"time"

	_ "github.com/lib/pq"
)

func main() {
	db, _ := sql.Open("postgres", os.Getenv("DATABASE_URL"))
	tx, _ := db.Begin()
	payload, delay := []byte("{}"), 15*time.Minute
	// block 3
	if err != nil {
		panic(err)
	}
	tx.Commit()
}
