//! What a compute uses of processors and memory, from which the operator chooses its size (`POST /v1/usage`).
//!
//! A container's control group knows it. Without a group of its own, the agent adds up its tree of processes. Knows no rule for sizes.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use compute_cache::{CacheView, WorkingSetQuery};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `USER_HZ`, the unit of times in `/proc`, is 100 on all platforms that the engine runs on.
const TICK_US: u64 = 10_000;

/// The body of `POST /v1/usage`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UsageQuery {
    /// How long a block belongs to the working set after it was read.
    window_ms: u64,
    /// The memory that is reserved for the agent's control group; `None` if the group is not the compute's alone.
    reserved_bytes: Option<u64>,
}

/// The answer to `POST /v1/usage`.
#[derive(Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Usage {
    /// Processor time so far. The sum of a tree of processes may fall when one of them ends.
    cpu_us: u64,
    /// The time so far in which a process has waited for a processor; null if the kernel does not count it.
    cpu_wait_us: Option<u64>,
    /// Memory that the kernel cannot reclaim: that of processes, and shared buffers.
    unreclaimable_bytes: u64,
    /// Null until it was first measured.
    working_set_bytes: Option<u64>,
    /// The part of the kernel's cache that counts as used memory when a node runs short.
    #[serde(skip)]
    active_file_bytes: u64,
}

/// Measures the usage, and has the working set measured from now on. While more memory counts as used than is reserved, blocks
/// outside the working set leave the kernel's cache.
///
/// # Errors
/// `/proc` cannot be read.
pub fn measure(query: &UsageQuery, cache: &CacheView) -> io::Result<Usage> {
    let groups = query.reserved_bytes.and_then(|_| fs::read_to_string("/proc/self/cgroup").ok());
    let usage = match groups.and_then(|groups| of_group(Path::new("/sys/fs/cgroup"), &groups)) {
        Some(usage) => usage,
        None => of_tree(Path::new("/proc"), std::process::id().into())?,
    };
    let used_bytes = usage.unreclaimable_bytes + usage.active_file_bytes;
    let releases_rest = query.reserved_bytes.is_some_and(|reserved| used_bytes > reserved);
    let window = Duration::from_millis(query.window_ms);
    Ok(Usage { working_set_bytes: cache.ask_working_set(WorkingSetQuery { window, releases_rest }), ..usage })
}

/// `groups`: lines of `ID:CONTROLLERS:PATH`, where version 2 names no controllers. `None` if the files are not there.
fn of_group(mount: &Path, groups: &str) -> Option<Usage> {
    let read = |controller: &str, file: &str| fs::read_to_string(directory(mount, groups, controller)?.join(file)).ok();
    if let Some(memory) = read("memory", "memory.stat") {
        return Some(Usage {
            cpu_us: read("cpuacct", "cpuacct.usage")?.trim().parse::<u64>().ok()? / 1000,
            unreclaimable_bytes: value(&memory, "total_rss")? + value(&memory, "total_shmem").unwrap_or(0),
            active_file_bytes: value(&memory, "total_active_file")?,
            ..Usage::default()
        });
    }
    let memory = read("", "memory.stat")?;
    let beside = ["shmem", "kernel_stack", "pagetables", "slab_unreclaimable", "sock"];
    let waited = |text: String| text.lines().next()?.rsplit_once("total=")?.1.parse::<u64>().ok();
    Some(Usage {
        cpu_us: value(&read("", "cpu.stat")?, "usage_usec")?,
        cpu_wait_us: read("", "cpu.pressure").and_then(waited),
        unreclaimable_bytes: value(&memory, "anon")? + beside.iter().filter_map(|key| value(&memory, key)).sum::<u64>(),
        active_file_bytes: value(&memory, "active_file")?,
        working_set_bytes: None,
    })
}

/// The directory of this process's group for a controller of version 1, or for version 2 if `controller` is empty.
fn directory(mount: &Path, groups: &str, controller: &str) -> Option<PathBuf> {
    let mut lines = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let (controllers, group) = lines.find(|(controllers, _)| controllers.split(',').any(|name| name == controller))?;
    let root = mount.join(controllers);
    // A container may see its own group as the root, whatever its path.
    let own = root.join(group.trim_start_matches('/'));
    Some(if own.is_dir() { own } else { root })
}

/// Adds up the process `root` and its descendants. Ended ones count in the time of the parent that has waited for them.
fn of_tree(proc: &Path, root: u64) -> io::Result<Usage> {
    let (mut children, mut ticks) = (BTreeMap::<u64, Vec<u64>>::new(), BTreeMap::new());
    for entry in fs::read_dir(proc)? {
        let entry = entry?;
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse::<u64>().ok()) else { continue };
        // The process may have ended.
        let stat = fs::read(entry.path().join("stat")).unwrap_or_default();
        if let Some((parent, own_ticks)) = parent_and_ticks(&String::from_utf8_lossy(&stat)) {
            children.entry(parent).or_default().push(pid);
            ticks.insert(pid, own_ticks);
        }
    }
    let (mut usage, mut shared_kib, mut left) = (Usage::default(), 0, vec![root]);
    while let Some(pid) = left.pop() {
        left.extend(children.remove(&pid).unwrap_or_default());
        let status = fs::read_to_string(proc.join(pid.to_string()).join("status")).unwrap_or_default();
        let kib = |key| value(&status, key).unwrap_or(0);
        usage.cpu_us += ticks.get(&pid).unwrap_or(&0) * TICK_US;
        usage.unreclaimable_bytes += (kib("RssAnon:") + kib("VmPTE:")) << 10;
        // All processes map the same shared buffers.
        shared_kib = shared_kib.max(kib("RssShmem:"));
    }
    usage.unreclaimable_bytes += shared_kib << 10;
    Ok(usage)
}

/// Field 4 of `/proc/PID/stat`, and the sum of fields 14 to 17 (`proc_pid_stat(5)`). Field 2, the name, may contain anything.
fn parent_and_ticks(stat: &str) -> Option<(u64, u64)> {
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let number = |field: usize| fields.get(field - 3)?.parse::<u64>().ok();
    Some((number(4)?, (14..=17).map(number).sum::<Option<u64>>()?))
}

/// The number after `key`, which begins a line.
fn value(text: &str, key: &str) -> Option<u64> {
    let mut lines = text.lines().map(str::split_whitespace);
    lines.find_map(|mut words| (words.next() == Some(key)).then(|| words.next()?.parse().ok())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_files<T>(name: &str, files: &[(&str, &str)], read: impl FnOnce(&Path) -> T) -> T {
        let root = std::env::temp_dir().join(format!("lakebase-usage-{name}-{}", std::process::id()));
        for (file, text) in files {
            fs::create_dir_all(root.join(file).parent().unwrap()).unwrap();
            fs::write(root.join(file), text).unwrap();
        }
        let found = read(&root);
        fs::remove_dir_all(&root).unwrap();
        found
    }

    #[test]
    fn group_of_version_1_is_read_at_the_root_of_a_container() {
        let files = [
            ("memory/memory.stat", "rss 1\ntotal_rss_huge 7\ntotal_rss 100\ntotal_shmem 20\ntotal_active_file 3\n"),
            ("cpu,cpuacct/cpuacct.usage", "5000000\n"),
        ];
        let groups = "5:cpu,cpuacct:/pods/f00d\n4:memory:/pods/f00d\n0::/\n";
        let expected = Usage { cpu_us: 5000, unreclaimable_bytes: 120, active_file_bytes: 3, ..Usage::default() };
        assert_eq!(Some(expected), with_files("v1", &files, |mount| of_group(mount, groups)));
    }

    #[test]
    fn group_of_version_2_is_read_at_its_path() {
        let files = [
            ("db/memory.stat", "anon 100\nfile 900\npagetables 4\nshmem 20\ninactive_file 8\nactive_file 3\n"),
            ("db/cpu.stat", "usage_usec 5000\nuser_usec 1\n"),
            ("db/cpu.pressure", "some avg10=0.00 total=70\nfull avg10=0.00 total=60\n"),
        ];
        let found = with_files("v2", &files, |mount| [of_group(mount, "0::/db\n"), of_group(mount, "0::/\n")]);
        let cpu = Usage { cpu_us: 5000, cpu_wait_us: Some(70), ..Usage::default() };
        assert_eq!([Some(Usage { unreclaimable_bytes: 124, active_file_bytes: 3, ..cpu }), None], found);
    }

    #[test]
    fn tree_has_only_descendants_and_counts_shared_memory_once() {
        let files = [
            ("10/stat", "10 (agent) S 1 0 0 0 -1 0 0 0 0 0 1 2 0 0 20"),
            ("11/stat", "11 (a) b) S 10 0 0 0 -1 0 0 0 0 0 1 1 5 5 20"),
            ("11/status", "RssAnon:\t 2 kB\nRssShmem:\t 30 kB\n"),
            ("9/stat", "9 (postgres) R 11 0 0 0 -1 0 0 0 0 0 100 0 0 0 20"),
            ("9/status", "RssAnon:\t 4 kB\nRssShmem:\t 50 kB\nVmPTE:\t 1 kB\n"),
            ("12/stat", "12 (other) R 1 0 0 0 -1 0 0 0 0 0 9000 0 0 0 20"),
        ];
        let expected = Usage { cpu_us: 115 * TICK_US, unreclaimable_bytes: 57 << 10, ..Usage::default() };
        assert_eq!(expected, with_files("tree", &files, |proc| of_tree(proc, 10)).unwrap());
    }
}
