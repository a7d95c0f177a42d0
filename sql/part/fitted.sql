-- A text, cut to fit last_error. SQL_ASCII counts bytes, so there the last character is dropped: it may be incomplete.
case
    when length({column}) > least({last_error_max}, 1000) and getdatabaseencoding() = 'SQL_ASCII' then
        regexp_replace(left({column}, least({last_error_max}, 1000)) collate "C", E'[\\xC0-\\xFF][\\x80-\\xBF]*$', '')
    else left({column}, least({last_error_max}, 1000))
end
