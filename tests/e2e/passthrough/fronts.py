"""Web servers whose rules depend on the visitor's own connection, and requests that meet them."""

import ssl
from collections.abc import Mapping
from dataclasses import dataclass

from passthrough.visitors import (
    CDN,
    CDN_V6,
    CLOSED,
    OFFICE,
    OFFICE_V6,
    REFUSED,
    STRANGER_V6,
    TLS_ALERT,
    Request,
)
from public.internet import NAME, OTHER_NAME

KEYS = "/etc/ssl/shop"
APP = "127.0.0.1:8080"
# For an app on all nodes, each of which keeps its own SQLite file.
OWN_DATABASE = "--set app.dismiss=/var/lib/shop"
NGINX_FILE = "/etc/nginx/sites-enabled/default"
# Each has the status that a plain server gives, which shows that its rule is in effect.
Cases = Mapping[str, tuple[Request, int | str]]


@dataclass(frozen=True)
class Front:
    unit: str
    # Only the first host and the twin get these.
    files: Mapping[str, str]
    cases: Cases
    # A script for every host.
    preparation: str = ""


FOR_OFFICE = {"X-Forwarded-For": OFFICE}
UPGRADE = {"Connection": "upgrade", "Upgrade": "tunnel", "Sec-WebSocket-Key": "a2V5"}
COMMON: Cases = {
    "address": (Request("/headers"), 200),
    "address by IPv6": (Request("/headers", source=STRANGER_V6), 200),
    "address without TLS": (Request("/headers", port=80), 200),
    "stranger": (Request("/admin"), 403),
    "stranger by IPv6": (Request("/admin", source=STRANGER_V6), 403),
    "stranger who names the office": (Request("/admin", headers=FOR_OFFICE), 403),
    "office": (Request("/admin", source=OFFICE), 200),
    "office by IPv6": (Request("/admin", source=OFFICE_V6), 200),
}
BEYOND_A_PROXY: Cases = {
    "office through the CDN": (Request("/headers", source=CDN, headers=FOR_OFFICE), 200),
    "client certificate": (Request("/headers", port=8443, has_certificate=True), 200),
}
UPGRADE_BY_POST: Cases = {
    "upgrade by POST": (Request("/socket", method="POST", headers=UPGRADE), 101)
}

TO_APP = f"proxy_pass http://{APP};"
NGINX_TLS = f"ssl_certificate {KEYS}/shop.pem; ssl_certificate_key {KEYS}/shop.key;"
NGINX_SHOP = f"""server_name {NAME};
    http2 on;
    {NGINX_TLS}
    include proxy_params;
    location / {{ {TO_APP} }}
    location /admin {{ allow 127.0.0.1; allow {OFFICE}; allow {OFFICE_V6}; deny all; {TO_APP} }}
    location /events/ {{ proxy_buffering off; proxy_read_timeout 1h; {TO_APP} }}
    location /files/ {{ root /srv/shop; send_timeout 1h; }}
    location /socket {{
        proxy_http_version 1.1;
        proxy_set_header Upgrade $http_upgrade;
        proxy_set_header Connection upgrade;
        {TO_APP}
    }}"""

SIMPLE_NGINX = Front(
    "nginx",
    {
        NGINX_FILE: f"""server {{
    listen [::]:80 ipv6only=off;
    listen 443 ssl;
    listen [::]:443 ssl;
    {NGINX_SHOP}
}}
"""
    },
    {**COMMON, **UPGRADE_BY_POST},
)

NGINX = Front(
    "nginx",
    {
        "/etc/nginx/snippets/later.conf": "# Nothing yet.\n",
        NGINX_FILE: f"""set_real_ip_from {CDN};
set_real_ip_from {CDN_V6};
real_ip_header X-Forwarded-For;
geo $realip_remote_addr $is_edge {{ default 0; 127.0.0.1 1; {CDN} 1; {CDN_V6} 1; }}
large_client_header_buffers 4 32k;
server {{ listen 80 default_server; return 444; }}
server {{ listen 443 ssl default_server; ssl_reject_handshake on; }}
server {{
    listen 80;
    listen [::]:80;
    listen 443 ssl;
    listen [::]:443 ssl;
    listen 8448;
    absolute_redirect on;
    include snippets/later.conf;
    {NGINX_SHOP}
    location /origin {{ if ($is_edge = 0) {{ return 403; }} {TO_APP} }}
    location /comment {{ if ($http_via) {{ return 403; }} {TO_APP} }}
    location /direct {{ if ($http_x_forwarded_for) {{ return 403; }} {TO_APP} }}
    location /modern {{ if ($ssl_protocol != TLSv1.3) {{ return 403; }} {TO_APP} }}
    location /secure {{
        if ($http_x_forwarded_proto != https) {{ return 301 https://$host$request_uri; }}
        {TO_APP}
    }}
    location /missing {{ try_files $uri =444; }}
    location /port {{ return 200 "$SERVER_PORT $server_protocol"; }}
    location /inner {{ proxy_pass http://127.0.0.1:8090; }}
}}
server {{ listen 127.0.0.1:8090; location / {{ allow 127.0.0.1; deny all; {TO_APP} }} }}
server {{
    listen 443 ssl;
    server_name {OTHER_NAME};
    ssl_certificate {KEYS}/blog.pem;
    ssl_certificate_key {KEYS}/blog.key;
    return 410;
}}
server {{
    listen 8443 ssl;
    listen [::]:8443 ssl;
    server_name {NAME};
    {NGINX_TLS}
    ssl_client_certificate {KEYS}/client.pem;
    ssl_verify_client on;
    location / {{ proxy_set_header X-Client $ssl_client_fingerprint; {TO_APP} }}
}}
""",
    },
    {
        **COMMON,
        **BEYOND_A_PROXY,
        **UPGRADE_BY_POST,
        "no client certificate": (Request(port=8443), 400),
        "real IP": (Request("/admin", source=CDN_V6, headers=FOR_OFFICE), 200),
        "CDN at the origin": (Request("/origin", source=CDN, headers=FOR_OFFICE), 200),
        "stranger at the origin": (Request("/origin"), 403),
        "no Via": (Request("/comment"), 200),
        "no X-Forwarded-For": (Request("/direct"), 200),
        "TLS 1.3": (Request("/modern"), 200),
        "TLS 1.2": (Request("/modern", tls_max=ssl.TLSVersion.TLSv1_2), 403),
        "the CDN's TLS": (Request("/secure", 80, CDN, headers={"X-Forwarded-Proto": "https"}), 200),
        "return 444": (Request(port=80, name="unknown.test"), CLOSED),
        "try_files =444": (Request("/missing"), CLOSED),
        "rejected handshake": (Request(name="unknown.test"), TLS_ALERT),
        "retired site": (Request(name=OTHER_NAME), 410),
        "server's port": (Request("/port"), 200),
        "inner server": (Request("/inner"), 200),
        "second port": (Request("/headers", port=8448), 200),
        "second port by IPv6": (Request(port=8448, source=STRANGER_V6), REFUSED),
        "absolute redirect": (Request("/files/pictures", port=8448), 301),
        "long URL": (Request("/?" + "a" * 20_000), 200),
        "a proxy's headers": (
            Request("/headers", headers={"Proxy-Authorization": "none", "X-Request-Id": "a b"}),
            200,
        ),
    },
)

APACHE_TLS = f"""ServerName {NAME}
    SSLEngine on
    SSLCertificateFile {KEYS}/shop.pem
    SSLCertificateKeyFile {KEYS}/shop.key"""
APACHE_TO_APP = f"ProxyPass / http://{APP}/ upgrade=tunnel"
APACHE = Front(
    "apache2",
    {
        "/etc/apache2/sites-available/000-default.conf": f"""Listen 8443
ServerName {NAME}
Protocols h2 http/1.1
RemoteIPHeader X-Forwarded-For
RemoteIPInternalProxy {CDN}
<Location /admin>
    Require ip 127.0.0.1 {OFFICE} {OFFICE_V6}
</Location>
<Location /direct>
    Require expr "-z %{{HTTP:Via}} && -z %{{HTTP:X-Forwarded-For}}"
</Location>
<VirtualHost *:80>
    ServerName {NAME}
    {APACHE_TO_APP}
</VirtualHost>
<VirtualHost *:443>
    {APACHE_TLS}
    {APACHE_TO_APP}
</VirtualHost>
<VirtualHost *:8443>
    {APACHE_TLS}
    SSLCACertificateFile {KEYS}/client.pem
    SSLVerifyClient require
    {APACHE_TO_APP}
</VirtualHost>
"""
    },
    {
        **COMMON,
        **BEYOND_A_PROXY,
        **UPGRADE_BY_POST,
        "no client certificate": (Request(port=8443, tls_max=ssl.TLSVersion.TLSv1_2), TLS_ALERT),
        "no proxy": (Request("/direct"), 200),
        "an address for a name": (Request(name="10.0.0.1"), 200),
    },
    "a2dismod 'php*' mpm_prefork; a2enmod mpm_event http2 proxy_http remoteip ssl",
)

CADDY = Front(
    "caddy",
    {
        "/etc/caddy/Caddyfile": f"""{{
    servers :443 {{
        max_header_size 4KB
    }}
}}
http://{NAME} {{
    reverse_proxy {APP}
}}
{NAME} {{
    tls {KEYS}/shop.pem {KEYS}/shop.key
    @stranger {{
        path /admin
        not remote_ip private_ranges {OFFICE} {OFFICE_V6}
    }}
    respond @stranger 403
    reverse_proxy {APP} {{
        trusted_proxies private_ranges {CDN}
    }}
}}
{NAME}:8443 {{
    tls {KEYS}/shop.pem {KEYS}/shop.key {{
        client_auth {{
            trusted_ca_cert_file {KEYS}/client.pem
        }}
    }}
    reverse_proxy {APP}
}}
"""
    },
    {
        **COMMON,
        **BEYOND_A_PROXY,
        "no client certificate": (Request(port=8443, tls_max=ssl.TLSVersion.TLSv1_2), TLS_ALERT),
        "untrusted proxy": (Request("/headers", headers=FOR_OFFICE), 200),
        "header limit": (Request(headers={"Cookie": "a" * 10_000}), 431),
    },
)

HAPROXY = Front(
    "haproxy",
    {
        "/etc/haproxy/haproxy.cfg": f"""global
    user haproxy
    maxconn 500
defaults
    mode http
    timeout connect 5s
    timeout client 1m
    timeout server 1m
frontend site
    bind :80
    bind :443 ssl crt {KEYS}/both.pem
    bind :::443 v6only ssl crt {KEYS}/both.pem
    bind :8443 ssl crt {KEYS}/both.pem ca-file {KEYS}/client.pem verify required
    option forwardfor except {CDN}
    http-request deny if {{ path /admin }} !{{ src -f /etc/haproxy/office.list }}
    default_backend shop
backend shop
    server app {APP}
""",
        "/etc/haproxy/office.list": f"127.0.0.1\n{OFFICE}\n{OFFICE_V6}\n",
    },
    {
        **COMMON,
        **BEYOND_A_PROXY,
        **UPGRADE_BY_POST,
        "no client certificate": (Request(port=8443, tls_max=ssl.TLSVersion.TLSv1_2), TLS_ALERT),
    },
)
