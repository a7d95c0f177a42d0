-- The application's tables that outboxd.toml names. The first two rows are alike, and still get different ids.
create table without_ids (number integer, body text, sent boolean not null default false);
insert into without_ids (number, body) values (1, 'twice'), (1, 'twice'), (2, 'größer, "quoted"'), (null, '');

create table some_ids (id text, body text);
insert into some_ids values (null, 'null id'), ('', 'empty id'), ('own', 'own id');
