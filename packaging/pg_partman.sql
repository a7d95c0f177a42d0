-- Lets pg_partman keep daily partitions of the published events for 30 days, in the layout of docs/database.md.
-- It is written for pg_partman 5. Run it before the history grows, because it copies the default partition under a lock.
--
-- Afterwards, events older than four days are in the default partition, which is never dropped. Move them out by
-- repeating this until it returns 0:
--     select partman.partition_data_time('public.event_outbox_published');
--
-- Then run this every day:
--     call partman.run_maintenance_proc();
-- If that job stops, new events go to the default partition, and the relay goes on. Move those out in the same way.
--
-- EXPIRED and SKIPPED events are in another partition, and still need `outboxd purge`.

begin;
create schema partman;
create extension pg_partman schema partman;

-- pg_partman creates a default partition of its own.
alter table event_outbox_published detach partition event_outbox_published_default;
alter table event_outbox_published_default rename to event_outbox_before;
select partman.create_parent(
    p_parent_table => 'public.event_outbox_published', p_control => 'published_at', p_interval => '1 day'
);
-- With pg_partman 4.7, use this call instead:
-- select partman.create_parent('public.event_outbox_published', 'published_at', 'native', 'daily');
insert into event_outbox_published overriding system value table event_outbox_before;
drop table event_outbox_before;

update partman.part_config
set retention = '30 days', retention_keep_table = false, infinite_time_partitions = true
where parent_table = 'public.event_outbox_published';
commit;
