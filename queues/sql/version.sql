-- Returns the latest migration of queues in the release that has installed these functions.
--
-- Earlier releases read the quoted name from the function's body (see queues/schema.py), so keep the body as it is.
CREATE FUNCTION queues_get_version() RETURNS text LANGUAGE sql IMMUTABLE AS $$ SELECT '{{version}}' $$;
