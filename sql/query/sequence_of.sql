-- The sequence that gives the table its ids: an identity's, or the one that is the default of the column or its domain.
-- Parameters: $1 the table's quoted name.
-- No rows if there is none. Reads the catalogue only.
select
    seqrelid::regclass::text as name,
    seqincrement < 0 as falls,
    attlen as id_bytes,
    has_sequence_privilege(seqrelid, 'select') and has_column_privilege(attrelid, attnum, 'select') as is_readable
from pg_attribute
left join pg_attrdef on adrelid = attrelid and adnum = attnum
join pg_type on pg_type.oid = atttypid
cross join pg_get_expr(coalesce(adbin, typdefaultbin), attrelid) as drawn
join pg_sequence on case
    when drawn is null then seqrelid = pg_get_serial_sequence($1, 'id')::regclass
    else drawn = 'nextval(''' || replace(seqrelid::regclass::text, '''', '''''') || '''::regclass)'
        -- The old form, nextval('name'::text). to_regclass would fail on a schema that the role may not use.
        or parse_ident(substring(drawn from '^nextval[(]+''(.+)''::text[)]::regclass[)]$'), false) in (
            parse_ident(seqrelid::regclass::text),
            (select parse_ident(relnamespace::regnamespace::text) || relname::text from pg_class where oid = seqrelid)
        )
end
where attrelid = to_regclass($1) and attname = 'id'
