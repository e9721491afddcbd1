//! The usual layouts of nginx, Apache and PHP-FPM.

use std::fs;

use proptest::prelude::*;
use tempfile::TempDir;

use super::*;

/// `@` in a text stands for the directory.
fn install(files: &[(&str, &str)]) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = directory.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text.replace('@', directory.path().to_str().unwrap())).unwrap();
    }
    directory
}

fn upstreams(front: &Front) -> Vec<String> {
    front.upstreams.iter().map(ToString::to_string).collect()
}

#[test]
fn the_front_page_of_nginx_leads_to_the_app_and_not_to_the_placeholder() {
    let shop = r#"
        upstream web { server unix:/run/shop.sock fail_timeout=0; }
        server {
            listen [::]:80; server_name _ *.example.org Shop.example.org; # root /wrong;
            location /media/ { alias /srv/shop/media/; }
            location ~ "^/a{2}" { proxy_pass http://localhost:8001/${path}; }
            location / { proxy_pass http://web; }
        }
        server { listen 81; location / { proxy_pass http://127.0.0.1:1; } }"#;
    let directory = install(&[
        (
            "nginx.conf",
            "http { include sites/*; include nginx.conf.missing; }",
        ),
        (
            "sites/a",
            "server { listen 80 default_server; root /nowhere; }",
        ),
        ("sites/shop", shop),
    ]);
    let sites = nginx::sites(&directory.path().join("nginx.conf"));
    let front = Front::merge(sites.clone(), Some(80), "127.0.0.1", false);
    assert_eq!(upstreams(&front), ["/run/shop.sock", "127.0.0.1:8001"]);
    assert_eq!(front.aliases, [Path::new("/srv/shop/media")]);
    assert_eq!(front.names, ["shop.example.org"]);
    assert!(front.needs_name && front.roots.is_empty());
    assert!(!Front::merge(sites, Some(80), "shop.example.org", false).needs_name);
}

#[test]
fn the_common_handler_of_apache_counts_only_for_a_site_with_scripts() {
    let handler = "<FilesMatch \"\\.php$\">\nSetHandler \\\n \"proxy:unix:/run/fpm.sock|fcgi://localhost\"\n</FilesMatch>";
    let host = |name| {
        format!(
            "<VirtualHost *:80>\nServerName {name}\nDocumentRoot \"@/{name}/public\"\n</VirtualHost>"
        )
    };
    let directory = install(&[
        (
            "apache2.conf",
            "IncludeOptional conf/*.conf\nInclude sites/",
        ),
        ("conf/fpm.conf", handler),
        ("sites/000", &host("static")),
        ("sites/shop", &host("shop")),
        ("shop/public/index.php", ""),
    ]);
    let root = directory.path();
    let sites = apache::sites(&root.join("apache2.conf"), root, false);
    let front = Front::merge(sites, Some(80), "127.0.0.1", false);
    assert_eq!(upstreams(&front), ["/run/fpm.sock"]);
    assert_eq!(front.projects(), [root.join("shop")]);
    assert_eq!(front.names, ["shop"]);
    assert!(front.needs_name);
}

#[test]
fn each_pool_has_its_account() {
    let pools = "[www]\n; user = nobody\nuser = www-data\nlisten = 9000\n[shop]\nuser = $pool\nlisten = /run/$pool.sock";
    let directory = install(&[
        ("php-fpm.conf", "[global]\ninclude=@/pool.d/*.conf"),
        ("pool.d/all.conf", pools),
    ]);
    let pools = pool::read(&directory.path().join("php-fpm.conf"));
    let shown = |pool: &pool::Pool| format!("{} {}", pool.user, pool.listen.as_ref().unwrap());
    let shown = Vec::from_iter(pools.iter().map(shown));
    assert_eq!(shown, ["www-data 0.0.0.0:9000", "shop /run/shop.sock"]);
}

#[test]
fn a_file_that_includes_itself_is_read_to_a_limit() {
    let directory = install(&[("a", "server { listen 1; } include a; include a;")]);
    assert!(!nginx::sites(&directory.path().join("a")).is_empty());
}

proptest! {
    #[test]
    fn no_input_makes_the_parsers_panic(text in "[a{}<>/;#$\"' \\\\\n梁]{0,200}") {
        nginx::parse(&text);
        apache::parse(&text);
        caddy::sites_in(&caddy::parse(&text));
    }
}
