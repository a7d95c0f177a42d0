-- Whether the database can store any character.
-- No parameters.
select getdatabaseencoding() in ('UTF8', 'SQL_ASCII')
