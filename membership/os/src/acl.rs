//! Keeps the copy of a path with a POSIX ACL from granting more than the original.
//!
//! ACLs are not copied. In the mode of such a path, the group bits are not the owning group's rights but the ACL's
//! *mask*, which is the most that any named user or group gets. So a copy's mode is narrowed to what the ACL grants.
//!
//! A copy may inherit an ACL from its own host's directory, whose named entries need the mask. The mask therefore
//! travels in bits of the mode that every release ignores when it sets permissions.

use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use rustix::fs::{XattrFlags, fgetxattr, fsetxattr, lgetxattr};
use rustix::io::Errno;

/// The bits of a copy's mode that are a file system's.
pub const PERMISSIONS: u32 = 0o7777;
const MASK_SHIFT: u32 = 16;

/// The attribute has a header, and then entries of a tag, rights and an id, with 2, 2 and 4 little-endian bytes.
pub const ATTRIBUTE: &str = "system.posix_acl_access";
const HEADER_BYTES: usize = 4;
const ENTRY_BYTES: usize = 8;
const USUAL_BYTES: usize = 256;
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;
const NAMED_USER: u8 = 0x02;
const OWNING_GROUP: u8 = 0x04;
const NAMED_GROUP: u8 = 0x08;
const MASK: u8 = 0x10;

/// The mode for a copy of the path that has `mode`. It follows no link, and does not open the path, which may be a database.
pub fn mode_for_copy(path: &Path, mode: u32) -> io::Result<u32> {
    // The kernel ignores an ACL whose mask is empty.
    if mode & 0o070 == 0 {
        return Ok(mode);
    }
    let acl = read(|buffer| lgetxattr(path, ATTRIBUTE, buffer))?;
    Ok(acl.map_or(mode, |acl| narrow(mode, &acl)))
}

/// Like [`mode_for_copy`], for a file that is open.
pub fn mode_for_copy_of(file: impl AsFd, mode: u32) -> io::Result<u32> {
    let acl = read(|buffer| fgetxattr(&file, ATTRIBUTE, buffer))?;
    Ok(acl.map_or(mode, |acl| narrow(mode, &acl)))
}

/// Gives an ACL that a copy has inherited the original's mask. The copy must already have the permissions of `mode`.
pub fn restore_mask(copy: impl AsFd, mode: u32) -> io::Result<()> {
    let mask = ((mode >> MASK_SHIFT) & 0o7) as u8;
    if mask == 0 {
        return Ok(());
    }
    let Some(mut acl) = read(|buffer| fgetxattr(&copy, ATTRIBUTE, buffer))? else {
        return Ok(());
    };
    for entry in acl[HEADER_BYTES..].as_chunks_mut::<ENTRY_BYTES>().0 {
        match entry[0] {
            OWNING_GROUP => entry[2] = ((mode >> 3) & 0o7) as u8,
            MASK => entry[2] = mask,
            _ => {}
        }
    }
    Ok(fsetxattr(&copy, ATTRIBUTE, &acl, XattrFlags::empty())?)
}

/// Without the ACL, a named user gets the group's or the others' rights, and a named group gets the others'. So an entry
/// that denies something narrows those too.
fn narrow(mode: u32, acl: &[u8]) -> u32 {
    let mask = (mode >> 3) & 0o7;
    let (mut group, mut others) = (mask, mode & 0o7);
    for entry in acl[HEADER_BYTES..].as_chunks::<ENTRY_BYTES>().0 {
        let rights = u32::from(entry[2]) & mask;
        if matches!(entry[0], NAMED_USER | OWNING_GROUP) {
            group &= rights;
        }
        if matches!(entry[0], NAMED_USER | NAMED_GROUP) {
            others &= rights;
        }
    }
    let wider_mask = if group == mask { 0 } else { mask };
    (wider_mask << MASK_SHIFT) | (mode & !0o077) | (group << 3) | others
}

/// `None` if the path has no ACL. `get` fills a buffer with the attribute, and returns its length.
fn read(get: impl Fn(&mut [u8]) -> rustix::io::Result<usize>) -> io::Result<Option<Vec<u8>>> {
    for capacity in [USUAL_BYTES, ATTRIBUTE_BYTES_MAX] {
        let mut acl = vec![0; capacity];
        match get(&mut acl) {
            Err(Errno::RANGE) => {}
            // The deletion of a path has an event of its own.
            Err(Errno::NODATA | Errno::NOTSUP | Errno::NOENT) => return Ok(None),
            length => {
                acl.truncate(length?.max(HEADER_BYTES));
                return Ok(Some(acl));
            }
        }
    }
    Err(Errno::RANGE.into())
}
