-- The encoding to ask for in `convert_to(text, ...)`, so that a text comes as bytes. A SQL_ASCII database refuses to send
-- a text that is no UTF-8, and its `left()` counts bytes, so it may cut a good text within a character.
case getdatabaseencoding() when 'SQL_ASCII' then 'SQL_ASCII' else 'UTF8' end
