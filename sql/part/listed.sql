-- The columns of an event in a list. Parameters: that of `text`.
id::bigint,
{text event_id} as event_id,
{text event_type} as event_type,
{text ordering_key} as ordering_key,
coalesce(convert_to({status}, 'UTF8'), {text status}) as status,
coalesce(fail_count, 0)::bigint as fail_count,
{time created_at} as created_at,
{age created_at} as age,
{time available_at} as available_at,
{text last_error} as last_error
