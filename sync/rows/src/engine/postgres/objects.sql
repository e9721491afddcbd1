-- One row per object: its label, a JSON document in the shape of object::Object, and a schema::EnumType if it is one.
-- An object without a statement cannot be copied. A role that does not exist is left out, unless a routine runs as it.
WITH objects(class, id, name, namespace, is_dependent, statement, owner, acl) AS (
  SELECT 'pg_namespace'::regclass, oid, nspname, oid, false, format('CREATE SCHEMA IF NOT EXISTS %I', nspname), nspowner, nspacl
  FROM pg_namespace WHERE nspname <> 'public'
  UNION ALL
  SELECT 'pg_extension', oid, extname, NULL, false,
    format('CREATE EXTENSION IF NOT EXISTS %I SCHEMA %s', extname, extnamespace::regnamespace), NULL, NULL
  FROM pg_extension WHERE extname <> 'plpgsql'
  UNION ALL
  SELECT 'pg_collation', c.oid, collname, collnamespace, false,
    format('CREATE COLLATION %s.%I (PROVIDER = %s, LOCALE = %L, DETERMINISTIC = %s)', collnamespace::regnamespace, collname,
      CASE collprovider WHEN 'i' THEN 'icu' WHEN 'b' THEN 'builtin' ELSE 'libc' END,
      coalesce(columns->>'colllocale', columns->>'colliculocale', columns->>'collcollate'), collisdeterministic::text),
    collowner, NULL
  FROM pg_collation c, to_jsonb(c) columns WHERE c.oid >= 16384
  UNION ALL
  SELECT 'pg_type', t.oid, typname, typnamespace, false,
    CASE typtype
      WHEN 'e' THEN 'SELECT'
      WHEN 'c' THEN format('CREATE TYPE %s AS (%s)', name, (
        SELECT string_agg(format('%I %s', attname, format_type(atttypid, atttypmod)), ', ' ORDER BY attnum)
        FROM pg_attribute WHERE attrelid = typrelid AND NOT attisdropped))
      WHEN 'd' THEN concat_ws('; ',
        format('DO %L', format(
          'DECLARE part name; BEGIN IF NOT EXISTS (SELECT FROM pg_type WHERE oid = to_regtype(%1$L) AND format_type(typbasetype, typtypmod) = %2$L)'
          ' THEN CREATE DOMAIN %1$s AS %2$s%3$s; END IF;'
          ' FOR part IN SELECT conname FROM pg_constraint WHERE contypid = to_regtype(%1$L) AND contype = ''c'''
          ' LOOP EXECUTE format(''ALTER DOMAIN %%s DROP CONSTRAINT %%I'', %1$L, part); END LOOP; END',
          name, format_type(typbasetype, typtypmod), (
            SELECT format(' COLLATE %s.%I', collnamespace::regnamespace, collname) FROM pg_collation
            WHERE oid = t.typcollation AND oid <> (SELECT typcollation FROM pg_type WHERE oid = t.typbasetype)))),
        format('ALTER DOMAIN %s %s', name, coalesce('SET DEFAULT ' || pg_get_expr(typdefaultbin, 0), 'DROP DEFAULT')),
        format('ALTER DOMAIN %s %s NOT NULL', name, CASE WHEN typnotnull THEN 'SET' ELSE 'DROP' END),
        (SELECT string_agg(format('ALTER DOMAIN %s ADD CONSTRAINT %I %s', name, conname, pg_get_constraintdef(oid)), '; ' ORDER BY conname)
          FROM pg_constraint WHERE contypid = t.oid AND contype = 'c')) END,
    typowner, NULL
  FROM pg_type t, format('%s.%I', typnamespace::regnamespace, typname) name WHERE t.oid >= 16384
  UNION ALL
  SELECT 'pg_proc', oid, proname, pronamespace, false,
    CASE WHEN prokind <> 'a' THEN concat(pg_get_functiondef(oid),
      CASE WHEN prosecdef THEN format('; ALTER ROUTINE %s OWNER TO ', oid::regprocedure) || quote_ident(nullif(pg_get_userbyid(proowner), current_user)) END)
    ELSE (
      SELECT format('CREATE OR REPLACE AGGREGATE %s.%I(%s) (%s)', pronamespace::regnamespace, proname,
        coalesce(nullif(pg_get_function_arguments(aggfnoid), ''), '*'),
        concat_ws(', ', 'SFUNC = ' || aggtransfn, 'STYPE = ' || format_type(aggtranstype, NULL),
          'FINALFUNC = ' || nullif(aggfinalfn::text, '-'), 'COMBINEFUNC = ' || nullif(aggcombinefn::text, '-'),
          'INITCOND = ' || quote_literal(agginitval), CASE proparallel WHEN 's' THEN 'PARALLEL = SAFE' END))
      FROM pg_aggregate
      WHERE aggfnoid = pg_proc.oid AND aggkind = 'n' AND NOT aggfinalextra AND (aggmtransfn::oid, aggserialfn::oid, aggsortop) = (0, 0, 0)) END,
    proowner, proacl
  FROM pg_proc WHERE oid >= 16384
  UNION ALL
  SELECT 'pg_class', oid, relname, relnamespace, true,
    CASE relkind
      WHEN 'v' THEN format('CREATE OR REPLACE VIEW %s%s AS %s', oid::regclass, options, query)
      WHEN 'm' THEN concat_ws('; ', format('CREATE MATERIALIZED VIEW %s%s AS %s WITH NO DATA', oid::regclass, options, query), (
        SELECT string_agg(pg_get_indexdef(indexrelid), '; ' ORDER BY indexrelid::regclass::text) FROM pg_index WHERE indrelid = c.oid)) END,
    relowner, relacl
  FROM pg_class c, rtrim(pg_get_viewdef(oid), ';') query, concat(' WITH (' || array_to_string(reloptions, ', ') || ')') options
  WHERE oid >= 16384 AND relkind IN ('v', 'm', 'f')
  UNION ALL
  SELECT 'pg_trigger', t.oid, tgname, relnamespace, true,
    concat(pg_get_triggerdef(t.oid), CASE WHEN tgenabled <> 'O' THEN format('; ALTER TABLE %s %s TRIGGER %I', tgrelid::regclass,
      CASE tgenabled WHEN 'D' THEN 'DISABLE' WHEN 'A' THEN 'ENABLE ALWAYS' ELSE 'ENABLE REPLICA' END, tgname) END), NULL, NULL
  FROM pg_trigger t JOIN pg_class c ON c.oid = tgrelid WHERE NOT tgisinternal AND NOT relispartition AND tgname !~ '^_basic_agent'
  UNION ALL
  SELECT 'pg_rewrite', r.oid, rulename, relnamespace, true, rtrim(pg_get_ruledef(r.oid), ';'), NULL, NULL
  FROM pg_rewrite r JOIN pg_class c ON c.oid = ev_class WHERE r.oid >= 16384 AND rulename <> '_RETURN'
  UNION ALL
  SELECT class, id, name, namespace, false, NULL, NULL, NULL FROM (
    SELECT 'pg_operator'::regclass, oid, oprname, oprnamespace FROM pg_operator WHERE oid >= 16384
    UNION ALL SELECT 'pg_cast', oid, 'cast', NULL FROM pg_cast WHERE oid >= 16384
    UNION ALL SELECT 'pg_ts_config', oid, cfgname, cfgnamespace FROM pg_ts_config WHERE oid >= 16384
    UNION ALL SELECT 'pg_ts_dict', oid, dictname, dictnamespace FROM pg_ts_dict WHERE oid >= 16384) o(class, id, name, namespace)),
own AS MATERIALIZED (
  SELECT objects.*, nspname FROM objects LEFT JOIN pg_namespace n ON n.oid = namespace
  WHERE coalesce(nspname, '') !~ '^(pg_|information_schema$|_basic_agent$)'
    AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid) = (class, id) AND deptype IN ('e', 'i')))
SELECT type || ' ' || identity,
  json_build_object(
    'name', concat_ws('.', CASE WHEN schema IS NOT NULL THEN nullif(nspname, 'public') END, own.name),
    'is_dependent', is_dependent,
    'create', CASE WHEN statement IS NULL THEN '{}' ELSE ARRAY[statement] || ARRAY(
      SELECT format('DO %L', format('BEGIN %s; EXCEPTION WHEN undefined_object THEN NULL; END', change)) FROM (
        SELECT format('ALTER %s %s OWNER TO %I', type, identity, pg_get_userbyid(owner)) WHERE pg_get_userbyid(owner) <> current_user
        UNION ALL SELECT format('REVOKE ALL ON %s FROM PUBLIC', target) WHERE acl IS NOT NULL
        UNION ALL (
          SELECT format('GRANT %s ON %s TO %s', privilege_type, target, CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END)
          FROM aclexplode(acl) WHERE grantee <> owner ORDER BY 1)) changes(change))
      -- After the change of owner, because the query runs with the owner's privileges.
      || ARRAY(SELECT 'REFRESH MATERIALIZED VIEW ' || identity WHERE is_filled) END,
    'drop', format('DROP %s IF EXISTS %s', type, identity),
    'revision', CASE WHEN is_filled THEN
      md5(query_to_xml('SELECT count(*), max(xmin::text::int8) FROM ' || identity, false, true, '')::text) END)::text,
  (SELECT json_build_array(nspname, own.name, ARRAY(SELECT enumlabel FROM pg_enum WHERE enumtypid = id ORDER BY enumsortorder))::text
    FROM pg_type WHERE class = 'pg_type'::regclass AND oid = id AND typtype = 'e')
FROM own, pg_identify_object(class, id, 0) i,
  concat(CASE class WHEN 'pg_proc'::regclass THEN 'ROUTINE ' WHEN 'pg_namespace'::regclass THEN 'SCHEMA ' END, identity) target,
  LATERAL (SELECT type = 'materialized view' AND (SELECT relispopulated FROM pg_class WHERE oid = id)) m(is_filled)
WHERE identity IS NOT NULL
UNION ALL
SELECT 'comment on ' || target,
  json_build_object(
    'name', target,
    'is_dependent', true,
    'is_optional', true,
    'create', ARRAY[format('COMMENT ON %s IS %L', target, description)],
    'drop', format('COMMENT ON %s IS NULL', target))::text,
  NULL
FROM pg_description, pg_identify_object(classoid, objoid, objsubid),
  concat(regexp_replace(type, '.* (column|constraint)$', '\1'), ' ', identity) target
WHERE objoid >= 16384 AND schema !~ '^(pg_|_basic_agent$)'
  AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid) = (classoid, objoid) AND deptype = 'e')
