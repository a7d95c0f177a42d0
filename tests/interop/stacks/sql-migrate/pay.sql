begin;
update orders set status = 'paid' where id = :id;
select outbox_append('order.paid', :'payload', :'id');
:end;
