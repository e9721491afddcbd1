//! Gives a directory that this host already has the permissions that it has in the cluster.
//!
//! Replication copies the mode of everything inside a directory, but neither its own nor those of the directories above
//! it. Those often differ: newer systems create home directories with mode 0700, and older ones with 0755. A web server
//! that reads the uploads as another account would then refuse them, but only after a failover.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use basic_agent_cluster::settings::ownership::{GROUP_PASSES, OTHERS_PASS};
use basic_os::paths;

use crate::configure::change::NamedAccess;
use crate::error::{Result, about};
use crate::host::Access;
use crate::steps::{SetAccess, Step};

/// A directory's user, group and mode.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Permissions {
    user: u32,
    group: u32,
    mode: u32,
}

/// The steps for the replicated directory `path` and for those above it. `app_user` is the account that is to own it here.
pub(crate) fn steps(path: &Path, theirs: &NamedAccess, app_user: Option<u32>) -> Result<Vec<Step>> {
    let mut steps = Vec::new();
    for directory in path.ancestors() {
        let is_top = directory == path;
        let named = if is_top {
            Some(theirs)
        } else {
            theirs.above.get(directory)
        };
        // An account that this host lacks cannot own anything here, and has no equivalent to compare with.
        let Some((named, Ok((user, group)))) = named.map(|it| (it, it.resolve(directory))) else {
            continue;
        };
        let Some(found) = paths::if_present(directory.metadata()).map_err(about(directory))? else {
            continue;
        };
        let cluster = Permissions {
            user,
            group,
            mode: named.mode,
        };
        let own = Permissions {
            user: found.uid(),
            group: found.gid(),
            mode: found.mode() & 0o3777,
        };
        let wanted = if is_top {
            for_top(own, cluster, app_user)
        } else {
            for_parent(own, cluster)
        };
        if wanted != own {
            steps.push(Step::SetAccess(SetAccess {
                path: directory.to_owned(),
                access: wanted.into(),
                before: own.into(),
            }));
        }
    }
    Ok(steps)
}

/// The app may run as another user on each host, and then the cluster's permissions mean nothing here.
fn for_top(own: Permissions, cluster: Permissions, app_user: Option<u32>) -> Permissions {
    if own.user == cluster.user || app_user == Some(cluster.user) {
        cluster
    } else {
        own
    }
}

/// A directory above holds other things too. So it only lets those pass who may in the cluster, and they cannot list it.
fn for_parent(own: Permissions, cluster: Permissions) -> Permissions {
    if own.mode & OTHERS_PASS != 0 {
        own
    } else if cluster.mode & OTHERS_PASS != 0 {
        Permissions {
            mode: own.mode | GROUP_PASSES | OTHERS_PASS,
            ..own
        }
    } else if cluster.mode & GROUP_PASSES != 0 && own.user == cluster.user {
        // The rights of the previous group must not go to the new one.
        let kept = if own.group == cluster.group {
            own.mode
        } else {
            own.mode & !0o070
        };
        Permissions {
            mode: kept | GROUP_PASSES,
            ..cluster
        }
    } else {
        own
    }
}

impl From<Permissions> for Access {
    fn from(it: Permissions) -> Self {
        Self {
            mode: it.mode,
            owner: Some((it.user, it.group)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOT: u32 = 0;
    const WEB: u32 = 33;
    const SHOP: u32 = 1000;

    fn of(user: u32, group: u32, mode: u32) -> Permissions {
        Permissions { user, group, mode }
    }

    #[test]
    fn the_top_directory_follows_the_cluster_unless_the_app_has_another_user_here() {
        let cluster = of(SHOP, WEB, 0o2750);
        assert_eq!(for_top(of(SHOP, SHOP, 0o700), cluster, None), cluster);
        assert_eq!(for_top(of(ROOT, ROOT, 0o755), cluster, Some(SHOP)), cluster);
        let own = of(WEB, WEB, 0o700);
        assert_eq!(for_top(own, cluster, Some(WEB)), own);
    }

    #[test]
    fn a_directory_above_is_only_opened_for_passing_through() {
        let private = of(SHOP, SHOP, 0o700);
        for (own, cluster, wanted) in [
            (private, of(SHOP, SHOP, 0o755), of(SHOP, SHOP, 0o711)),
            (
                of(SHOP, SHOP, 0o770),
                of(SHOP, WEB, 0o750),
                of(SHOP, WEB, 0o710),
            ),
            (private, private, private),
            (of(ROOT, ROOT, 0o755), private, of(ROOT, ROOT, 0o755)),
            (
                of(ROOT, ROOT, 0o700),
                of(SHOP, WEB, 0o750),
                of(ROOT, ROOT, 0o700),
            ),
        ] {
            assert_eq!(for_parent(own, cluster), wanted);
        }
    }
}
