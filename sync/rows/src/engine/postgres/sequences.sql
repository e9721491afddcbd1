-- One row per sequence: a JSON document in the shape of schema::Sequence, and whether it is replicated by itself.
SELECT json_build_object(
    'namespace', nullif(nspname, 'public'),
    'name', relname,
    'increment', seqincrement,
    'options', json_build_object(
      'bytes', typlen, 'min', seqmin, 'max', seqmax, 'start', seqstart, 'cache', seqcache, 'cycle', seqcycle),
    'owner', nullif(pg_get_userbyid(relowner), current_user),
    'grants', ARRAY(
      SELECT json_build_array(CASE grantee WHEN 0 THEN 'public' ELSE pg_get_userbyid(grantee) END, privilege_type)
      FROM aclexplode(relacl) WHERE grantee <> relowner))::text,
  (relpersistence = 'p' AND has_schema_privilege(n.oid, 'USAGE')
    AND has_sequence_privilege(seqrelid, 'SELECT') AND has_sequence_privilege(seqrelid, 'UPDATE')
    AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype IN ('e', 'i'))
    AND NOT EXISTS (
      SELECT FROM pg_depend
      WHERE classid = 'pg_attrdef'::regclass AND refclassid = 'pg_class'::regclass AND refobjid = c.oid))::int
FROM pg_sequence
JOIN pg_class c ON c.oid = seqrelid
JOIN pg_namespace n ON n.oid = relnamespace
JOIN pg_type t ON t.oid = seqtypid
WHERE relpersistence <> 't'
