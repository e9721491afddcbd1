//! The end-to-end suite compares the syntax with that of the real servers. These tests have the choices and the errors.

use super::*;

impl Files for Vec<(&str, &str)> {
    fn read(&self, path: &Path) -> io::Result<String> {
        let file = self.iter().find(|(own, _)| path == Path::new(own));
        Ok(file.ok_or(io::ErrorKind::NotFound)?.1.to_owned())
    }

    fn is_directory(&self, path: &Path) -> bool {
        self.iter()
            .any(|(own, _)| Path::new(own).parent() == Some(path))
    }

    fn matching(&self, pattern: &Path) -> Vec<PathBuf> {
        let start = pattern.to_str().unwrap().split('*').next().unwrap();
        self.iter()
            .filter(|(path, _)| path.starts_with(start))
            .map(|(path, _)| path.into())
            .collect()
    }
}

/// The assignments, and the number of warnings.
fn find(command: &str, files: Vec<(&str, &str)>) -> (String, usize) {
    let server = Server {
        words: &Vec::from_iter(command.split(' ').map(String::from)),
        start_directory: "/".as_ref(),
        inherited: &Vec::new(),
        app_user: Some("shop"),
        app_directory: Some("/srv/shop".as_ref()),
        app_files: &[],
    };
    let found = server.variables(&files);
    (
        String::from_iter(
            found
                .variables
                .iter()
                .map(|(name, value)| format!("{name}={value};")),
        ),
        found.warnings.len(),
    )
}

#[test]
fn only_the_apps_own_pool_or_vassal_counts() {
    let pools = |other| {
        find(
            "php-fpm8.2 -y /main",
            vec![
                ("/main", "include=/pools/*"),
                ("/pools/a", other),
                ("/pools/b", "[shop]\nuser=$pool\nenv[A]=1"),
            ],
        )
    };
    assert_eq!(pools("[blog]\nuser=blog\nenv[B]=2"), ("A=1;".into(), 0));
    assert_eq!(pools("[blog]\nuser=shop\nenv[B]=2"), (String::new(), 1));
    let vassals = vec![
        ("/etc/uwsgi/apps-enabled/blog.yaml", ""),
        (
            "/etc/uwsgi/apps-enabled/shop.ini",
            "[uwsgi]\nchdir=/srv/%n\nenv=A=1",
        ),
    ];
    assert_eq!(find("/etc/init.d/uwsgi start", vassals), ("A=1;".into(), 0));
    assert_eq!(
        find("python3 -m gunicorn -e A=1 --env=B=2 app", Vec::new()),
        ("A=1;B=2;".into(), 0)
    );
}

#[test]
fn what_is_unreadable_or_not_understood_is_a_warning() {
    for text in [
        "env=A=@(exec://id)",
        "ini=/missing.ini",
        "ini=/a.ini",
        "if-hostname=x\nenv=A=1\nendif=",
        "a=%(a)\nenv=A=%(a)",
    ] {
        assert_eq!(
            find(
                "uwsgi --master a.ini",
                vec![("/a.ini", &format!("[uwsgi]\n{text}"))]
            ),
            (String::new(), 1),
            "{text}"
        );
    }
    for text in ["include=/main", "[www]\nenv[A]=1|2"] {
        assert_eq!(
            find("php-fpm -y /main", vec![("/main", text)]),
            (String::new(), 1),
            "{text}"
        );
    }
}

proptest::proptest! {
    #[test]
    fn no_file_panics_or_gives_a_variable_that_a_process_cannot_have(text in r#"(\n(env=|env\[A\]=|for=|ini=|include=|a=|endfor)|[$%@][({]|[)}"'\\%;:=a_é \x00]){0,40}"#) {
        let text = format!("[uwsgi]{text}");
        for command in ["uwsgi /a.ini", "php-fpm -y /a.ini"] {
            assert!(!find(command, vec![("/a.ini", &text)]).0.contains('\0'));
        }
    }
}
