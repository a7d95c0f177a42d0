package main

import (
	"os"
	"strconv"
)

func main() {
	for _, id := range []int{7, 7, 8} {
		inTransaction(os.Getenv("DATABASE_URL"), id, strconv.Itoa(id), []byte(os.Getenv("PAYLOAD")), id != 8)
	}
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
