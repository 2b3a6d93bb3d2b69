-- Returns the latest migration of queues in the release that has installed these functions.
--
-- Every release reads the first quoted text of this definition (see queues/schema.py), so add no other.
CREATE FUNCTION queues_get_version() RETURNS text LANGUAGE sql IMMUTABLE AS $$ SELECT '{{version}}' $$;
