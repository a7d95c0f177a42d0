-- Fills in the table's schema, so that the function below works under any search path.
do {outer}
begin
execute format({inner}
{statement}{inner}, (
    select '"' || replace(nspname, '"', '""') || '"'
    from pg_class
    join pg_namespace on pg_namespace.oid = relnamespace
    where pg_class.oid = to_regclass({table_name})
));
end
{outer};
