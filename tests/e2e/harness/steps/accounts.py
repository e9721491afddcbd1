"""Accounts and database settings that a restore must keep."""

POSTGRES = [
    "CREATE ROLE readers",
    """CREATE ROLE "it's; ""me" LOGIN BYPASSRLS CONNECTION LIMIT 3 PASSWORD 'p' IN ROLE readers""",
    "CREATE ROLE former LOGIN PASSWORD 'p' VALID UNTIL '2020-01-01'",
    "ALTER ROLE former SET search_path = store, 'a b'",
    "ALTER ROLE former IN DATABASE app SET work_mem = '7MB'",
    "ALTER DATABASE app OWNER TO readers",
    "ALTER DATABASE app SET timezone = 'Asia/Tokyo'",
    "REVOKE CONNECT ON DATABASE app FROM PUBLIC",
    "COMMENT ON DATABASE app IS 'a;\n\\connect b'",
    "GRANT SELECT ON items TO readers",
]
MYSQL = [
    "CREATE ROLE readers",
    "GRANT SELECT (name) ON app.items TO readers",
    "CREATE USER `it's; me`@'%' IDENTIFIED BY 'p' WITH MAX_USER_CONNECTIONS 3 ACCOUNT LOCK",
    "GRANT readers TO `it's; me`@'%'",
    "CREATE USER former@'%' IDENTIFIED BY 'p' PASSWORD EXPIRE",
    "GRANT SELECT, INSERT ON app.items TO former@'%'",
    "CREATE DEFINER = former@'%' VIEW names AS SELECT name FROM items",
]
