//! The mode of a version whose path has a POSIX ACL. `basic_os::acl` has the rule.

use std::ffi::OsStr;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use crate::root::{Place, Stat};

impl Place<'_> {
    /// The mode of this path's version. It does not open the path, which may be a database.
    pub(crate) fn version_mode(&self, stat: &Stat) -> io::Result<u32> {
        let parent = format!("/proc/self/fd/{}", self.parent.as_raw_fd());
        version_mode(&Path::new(&parent).join(OsStr::from_bytes(self.name)), stat)
    }
}

/// The mode of the version of the path whose state is `stat`.
pub(crate) fn version_mode(path: &Path, stat: &Stat) -> io::Result<u32> {
    if stat.kind().is_symlink() {
        return Ok(stat.permissions());
    }
    basic_os::acl::mode_for_copy(path, stat.permissions())
}
