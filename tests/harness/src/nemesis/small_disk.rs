//! A small file system for one node, which can be filled to the last byte and emptied again. Needs root, loop
//! devices, and `mkfs.ext4` (e2fsprogs).

use crate::failure::{Context, Failure, Outcome, ensure};
use rustix::fs::{FallocateFlags, fallocate};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The size of each node's small test file system.
pub const BYTES: u64 = 512 << 20;
/// The name of the filler file that uses up a file system's free space.
const BALLAST: &str = "ballast";

/// A mounted file system. Dropping it unmounts and deletes it.
#[derive(Debug)]
pub struct SmallDisk {
    image: PathBuf,
    at: PathBuf,
}

impl SmallDisk {
    /// Creates an empty file system in a file next to the directory `at`, and mounts it there.
    pub fn mount(at: &Path) -> Outcome<SmallDisk> {
        let disk = SmallDisk { image: at.with_extension("image"), at: at.to_owned() };
        let image = File::create_new(&disk.image).context(format!("make {}", disk.image.display()))?;
        image.set_len(BYTES).context(format!("make {}", disk.image.display()))?;
        std::fs::create_dir_all(at).context(format!("create {}", at.display()))?;
        let image = disk.image.as_os_str();
        // Initialise the file system completely now, so that no background writes disturb measurements later.
        let eager = "lazy_itable_init=0,lazy_journal_init=0";
        run(Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0", "-E", eager]).arg(image))?;
        run(Command::new("mount").args(["-o", "loop"]).arg(image).arg(at))?;
        let lost_and_found = at.join("lost+found");
        std::fs::remove_dir(&lost_and_found).context(format!("delete {}", lost_and_found.display()))?;
        Ok(disk)
    }

    /// Uses up all free space.
    pub fn fill(&self) -> Outcome<()> {
        let path = self.at.join(BALLAST);
        let ballast = File::create(&path).context(format!("create {}", path.display()))?;
        // Grow the filler file in ever smaller steps, because free space is fragmented and the file's own
        // metadata uses some of it.
        let mut length = 0;
        for step in [1 << 20, 64 << 10, 4 << 10] {
            while fallocate(&ballast, FallocateFlags::empty(), length, step).is_ok() {
                length += step;
            }
        }
        // Only check that the filler file grew. Other writers may free space at any time, so the current free
        // space proves nothing.
        ensure(length > 0, || format!("could not use up any space on {}", self.at.display()))
    }

    /// Frees the space that [`SmallDisk::fill`] used up.
    pub fn empty(&self) -> Outcome<()> {
        let path = self.at.join(BALLAST);
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            removed => removed.context(format!("delete {}", path.display())),
        }
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily, because a process may still be using the file system. `drop` cannot report errors.
        #[cfg(target_os = "linux")]
        let _ = rustix::mount::unmount(&self.at, rustix::mount::UnmountFlags::DETACH);
        let _ = std::fs::remove_file(&self.image);
    }
}

fn run(command: &mut Command) -> Outcome<()> {
    let name = command.get_program().to_string_lossy().into_owned();
    let output =
        command.output().context(format!("run `{name}`, which is needed for a small file system"))?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    Err(Failure(format!(
        "cannot mount a small file system; this needs root and loop devices: {name}: {}",
        said.trim()
    )))
}
