-- Whether a constraint refuses both of two made-up rows. No parameters. Does not read the outbox.
select bool_and(({condition}) is false)
from (select {first} union all select {second}) as made_up
