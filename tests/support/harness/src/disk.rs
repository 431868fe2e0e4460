//! Small file systems that can run full, and copies of directories.

use std::{
    fs,
    io::Write,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// Copies a directory recursively.
///
/// # Panics
/// If a file cannot be copied.
pub fn copy_folder(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_folder(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// A separate in-memory file system, unmounted on drop. Only root can mount one.
pub struct SmallDisk {
    folder: tempfile::TempDir,
}

impl SmallDisk {
    /// Mounts a file system. `size` is in the format of `mount` (`160m`, `160m,nr_inodes=100`).
    ///
    /// # Panics
    /// If the user is not allowed to mount.
    pub fn mount(size: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let options = format!("size={size},mode=0700");
        let arguments = ["-t", "tmpfs", "-o", &options, "tmpfs"];
        assert!(
            run("mount", &arguments, folder.path()),
            "this test needs root, with the permission to mount a tmpfs"
        );
        Self { folder }
    }

    /// Increases the size of the file system.
    ///
    /// # Panics
    /// If the remount fails.
    pub fn grow(&self, size: &str) {
        assert!(run(
            "mount",
            &["-o", &format!("remount,size={size}")],
            self.folder.path()
        ));
    }

    /// Mounts another file system over this one. Open files stay on the old one.
    ///
    /// # Panics
    /// If the mount fails.
    pub fn cover(&self) {
        let options = ["-t", "tmpfs", "-o", "mode=0700", "tmpfs"];
        assert!(run("mount", &options, self.folder.path()));
    }

    /// The path of a directory on it that does not exist yet.
    pub fn data(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    /// Uses up all inodes with empty files.
    pub fn exhaust_inodes(&self) {
        let folder = self.folder.path().join("names");
        fs::create_dir(&folder).unwrap();
        let mut names = 0..;
        while fs::File::create(folder.join(names.next().unwrap_or(0).to_string())).is_ok() {}
    }

    /// Deletes the files of [`Self::exhaust_inodes`].
    pub fn free_inodes(&self) {
        fs::remove_dir_all(self.folder.path().join("names")).unwrap();
    }

    /// Uses up all free space.
    pub fn fill(&self) {
        let mut file =
            fs::File::create(self.folder.path().join("ballast")).expect("a file on the small disk");
        let piece = vec![0_u8; 64 * 1024];
        while file.write_all(&piece).is_ok() {}
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        while run("umount", &["-l"], self.folder.path()) {}
    }
}

/// An ext4 file system of 2 GiB in a sparse image on a smaller disk, like an overcommitted thin
/// volume. Data beyond the real size is lost at write-back, long after the write has succeeded.
pub struct ThinDisk {
    image: SmallDisk,
    folder: tempfile::TempDir,
}

impl ThinDisk {
    /// Mounts a file system that can store `size`, in the format of `mount`.
    ///
    /// # Panics
    /// If the user is not allowed to mount, or `mkfs.ext4` is missing.
    pub fn mount(size: &str) -> Self {
        crate::require_program("mkfs.ext4");
        let image = SmallDisk::mount(size);
        let file = fs::File::create(image.data()).unwrap();
        file.set_len(2 << 30).unwrap();
        // Without an ext4 journal: a failed journal write would abort the whole file system.
        let options = ["-q", "-F", "-O", "^has_journal", "-E", "nodiscard"];
        assert!(run("mkfs.ext4", &options, &image.data()));
        let folder = tempfile::tempdir().unwrap();
        let disk = Self { image, folder };
        assert!(disk.attach(), "this test needs a loop device");
        disk
    }

    /// Increases the size of the underlying disk.
    ///
    /// # Panics
    /// If the remount fails.
    pub fn grow(&self, size: &str) {
        self.image.grow(size);
    }

    /// Unmounts and mounts the file system, which discards all cached data like a reboot.
    ///
    /// # Panics
    /// If a file on it is still open.
    pub fn remount(&self) {
        assert!(run("umount", &[], self.folder.path()), "it is in use");
        assert!(self.attach());
    }

    /// The path of a directory on it that does not exist yet.
    pub fn data(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    fn attach(&self) -> bool {
        let image = self.image.data().display().to_string();
        let options = ["-o", "loop,errors=continue", &image];
        run("mount", &options, self.folder.path())
    }
}

impl Drop for ThinDisk {
    fn drop(&mut self) {
        run("umount", &["-l"], self.folder.path());
    }
}

fn run(program: &str, arguments: &[&str], path: &Path) -> bool {
    let mut command = Command::new(program);
    command
        .args(arguments)
        .arg(path)
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    command.status().is_ok_and(|status| status.success())
}
