-- +migrate Up
create table orders (id integer primary key, status text);
