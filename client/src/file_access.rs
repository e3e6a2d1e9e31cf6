//! Giving a replacement the owner, group, mode and ACL of the file that it replaces.

use rustix::fs::{XattrFlags, fremovexattr, fsetxattr, getxattr};
use std::fs::{File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;

const ACL: &str = "system.posix_acl_access";
const SELINUX_LABEL: &str = "security.selinux";
/// The size limit of an extended attribute on Linux.
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;
const GROUP_BITS: u32 = 0o070;

/// Gives a directory an ACL by which the owner and the group of `model` may read it as they may read `model`.
pub fn admit_readers(model: &Metadata, directory: &Path) -> io::Result<()> {
    const VERSION: u32 = 2;
    const NO_ID: u32 = u32::MAX;
    let reading = |shift: u32| (model.mode() >> shift & 0o5) as u16;

    // Linux stores a tag, the permissions and an ID for each entry. The tags stand for the owner, a user, the
    // owning group, a group, the mask and all others.
    let entries: [(u16, u16, u32); 6] = [
        (0x01, 0o7, NO_ID),
        (0x02, reading(6), model.uid()),
        (0x04, reading(0), NO_ID),
        (0x08, reading(3), model.gid()),
        (0x10, 0o5, NO_ID),
        (0x20, reading(0), NO_ID),
    ];
    let mut value = VERSION.to_le_bytes().to_vec();
    for (tag, permissions, id) in entries {
        value.extend([&tag.to_le_bytes()[..], &permissions.to_le_bytes(), &id.to_le_bytes()].concat());
    }
    Ok(fsetxattr(File::open(directory)?, ACL, &value, XattrFlags::empty())?)
}

/// Copies who may access the file at `path` to `new`, and returns what could not be copied. Apart from the
/// writer, nobody gains access.
pub fn copy(path: &Path, old: &Metadata, new: &File) -> io::Result<Vec<&'static str>> {
    // Only root can give a file away, but any member of a group can choose that group. The results are
    // checked below.
    let _ = fchown(new, None, Some(old.gid()));
    let _ = fchown(new, Some(old.uid()), None);
    let _ = fremovexattr(new, ACL); // the directory's default ACL
    let now = new.metadata()?;
    let has_group = now.gid() == old.gid();

    // Copies an extended attribute, but only along with the group. Returns `false` if the old file has the
    // attribute and the new one does not get it.
    let keeps_attribute = |name| {
        let mut value = vec![0; ATTRIBUTE_BYTES_MAX];
        let Ok(bytes) = getxattr(path, name, &mut value[..]) else { return true };
        has_group && fsetxattr(new, name, &value[..bytes], XattrFlags::empty()).is_ok()
    };
    let has_acl = keeps_attribute(ACL);

    // Without the old group or ACL, the group's bits would apply to different users. The group then gets the
    // same access as everyone else.
    let mode = if has_group && has_acl {
        old.mode()
    } else {
        old.mode() & !GROUP_BITS | (old.mode() << 3 & GROUP_BITS)
    };
    new.set_permissions(Permissions::from_mode(mode))?;

    let kept = [
        (now.uid() == old.uid(), "its owner"),
        (has_group, "its group"),
        (has_acl, "its ACL"),
        (keeps_attribute(SELINUX_LABEL), "its SELinux label"),
        (old.nlink() == 1, "its other hard links"),
    ];
    Ok(kept.into_iter().filter(|(is_kept, _)| !is_kept).map(|(_, what)| what).collect())
}
