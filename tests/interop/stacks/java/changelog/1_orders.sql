--liquibase formatted sql
--changeset shop:1
create table orders (id integer primary key, status text);
