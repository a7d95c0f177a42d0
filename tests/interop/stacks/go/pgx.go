package main

import (
	"context"
	"os"

	"github.com/jackc/pgx/v4"
)

func pay(ctx context.Context, tx pgx.Tx, id int, key string, payload []byte) error {
	// block 4
}

func inTransaction(url string, id int, key string, payload []byte, commits bool) {
	ctx := context.Background()
	config, err := pgx.ParseConfig(url)
	check(err)
	// This is the mode for poolers, in which pgx would send bytes in hex.
	config.PreferSimpleProtocol = os.Getenv("SIMPLE_PROTOCOL") != ""
	connection, err := pgx.ConnectConfig(ctx, config)
	check(err)
	tx, err := connection.Begin(ctx)
	check(err)
	defer tx.Rollback(ctx)
	check(pay(ctx, tx, id, key, payload))
	if commits {
		check(tx.Commit(ctx))
	}
}
