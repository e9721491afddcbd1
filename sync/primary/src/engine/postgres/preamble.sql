SELECT 'SET client_encoding = UTF8; SET client_min_messages = error;'
UNION ALL
SELECT format('DO %L;', format(
    'BEGIN CREATE ROLE %I %s %s %s %s PASSWORD %L; EXCEPTION WHEN duplicate_object THEN NULL; END',
    rolname,
    CASE WHEN rolcanlogin THEN 'LOGIN' END, CASE WHEN rolsuper THEN 'SUPERUSER' END,
    CASE WHEN rolcreatedb THEN 'CREATEDB' END, CASE WHEN rolcreaterole THEN 'CREATEROLE' END,
    rolpassword))
FROM pg_authid WHERE rolname !~ '^pg_'
UNION ALL
SELECT format('GRANT %s TO %s;', roleid::regrole, member::regrole) FROM pg_auth_members WHERE member >= 16384
UNION ALL
SELECT format('DO %L;', format(
    'BEGIN EXECUTE format(''ALTER DATABASE %%I OWNER TO %%s'', current_database(), %L); END', datdba::regrole))
FROM pg_database WHERE datname = current_database()
UNION ALL
SELECT $sql$DO $do$ DECLARE name text; BEGIN
    FOR name IN SELECT nspname FROM pg_namespace WHERE nspname !~ '^pg_' AND nspname <> 'information_schema' LOOP
        EXECUTE format('DROP SCHEMA IF EXISTS %I CASCADE', name);
    END LOOP;
    PERFORM lo_unlink(oid) FROM pg_largeobject_metadata;
END $do$;$sql$
UNION ALL
SELECT format('CREATE SCHEMA public AUTHORIZATION %s; GRANT %s ON SCHEMA public TO PUBLIC; COMMENT ON SCHEMA public IS %L;',
    nspowner::regrole,
    CASE WHEN current_setting('server_version_num')::int < 150000 THEN 'ALL' ELSE 'USAGE' END,
    obj_description(oid, 'pg_namespace'))
FROM pg_namespace WHERE nspname = 'public'
