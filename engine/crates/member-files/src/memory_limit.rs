//! The limit of memory that a container or a systemd unit sets for this process, from the files of its control groups.

use std::{fs, path::Path};

/// The lowest limit of this process's control groups and their ancestors. A member sizes its caches by it, at its start.
pub fn memory_limit() -> Option<u64> {
    lowest_limit(Path::new("/sys/fs/cgroup"), &fs::read_to_string("/proc/self/cgroup").ok()?)
}

/// `groups`: lines of `ID:CONTROLLERS:PATH`, where version 2 names no controllers.
fn lowest_limit(mount: &Path, groups: &str) -> Option<u64> {
    let of_line = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let (root, file) = match controllers {
            "" => (mount.to_owned(), "memory.max"),
            "memory" => (mount.join("memory"), "memory.limit_in_bytes"),
            _ => return None,
        };
        // Without a limit the file is missing, or says "max". A container may see its own group as the root, whatever its path.
        let limit = |group: &Path| fs::read_to_string(root.join(group).join(file)).ok()?.trim().parse::<u64>().ok();
        Path::new(group.trim_start_matches('/')).ancestors().filter_map(limit).min()
    };
    groups.lines().filter_map(of_line).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lowest_limit_of_a_group_and_its_ancestors_counts() {
        let mount = std::env::temp_dir().join(format!("member-files-cgroup-{}", std::process::id()));
        for (file, limit) in [
            ("db.slice/memory.max", "500\n"),
            ("db.slice/member/memory.max", "max\n"),
            ("db.slice/small/memory.max", "200\n"),
            ("memory/memory.limit_in_bytes", "300\n"),
        ] {
            fs::create_dir_all(mount.join(file).parent().unwrap()).unwrap();
            fs::write(mount.join(file), limit).unwrap();
        }

        assert_eq!(Some(500), lowest_limit(&mount, "0::/db.slice/member\n"));
        assert_eq!(Some(200), lowest_limit(&mount, "0::/db.slice/small\n"));
        assert_eq!(Some(300), lowest_limit(&mount, "5:cpu:/db.slice/small\n4:memory:/docker/f00d\n0::/\n"));
        assert_eq!(None, lowest_limit(&mount, "0::/\n"));
        fs::remove_dir_all(&mount).unwrap();
    }
}
