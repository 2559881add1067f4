//! Resource usage of this process, and its limit of open files.
//!
//! The usage is available only on Linux. The limit of open files also limits the connections,
//! because each connection is an open file.

use std::{fs, io, time::Duration};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Current resource usage of this process.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ProcessUsage {
    /// User and system CPU time since the start.
    pub cpu_time: Duration,
    /// Resident memory in bytes.
    pub resident_bytes: u64,
    /// Virtual memory in bytes.
    pub virtual_bytes: u64,
    /// Number of open files and connections.
    pub open_files: u64,
    /// Limit of open files, or `None` if there is no limit.
    pub open_files_limit: Option<u64>,
    /// Start time in seconds since the Unix epoch, or `None` if the process cannot read `/proc/stat`.
    pub started_at: Option<u64>,
}

/// Clock ticks per second in `/proc`, on all Linux systems.
const TICKS_PER_SECOND: u64 = 100;

/// Returns the resource usage, or `None` on systems other than Linux. Blocks for a few
/// microseconds.
#[must_use]
pub fn process_usage() -> Option<ProcessUsage> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let machine = fs::read_to_string("/proc/stat").ok();
    let files = fs::read_dir("/proc/self/fd").ok()?.count();
    let ticks = ticks(&stat)?;
    Some(ProcessUsage {
        cpu_time: Duration::from_millis(ticks.cpu_time.checked_mul(1000 / TICKS_PER_SECOND)?),
        resident_bytes: kibibytes(&status, "VmRSS:")?,
        virtual_bytes: kibibytes(&status, "VmSize:")?,
        // The directory that lists the files is one of them.
        open_files: u64::try_from(files).ok()?.saturating_sub(1),
        open_files_limit: getrlimit(Resource::Nofile).current,
        started_at: machine.and_then(|machine| started_at(&machine, &ticks)),
    })
}

fn started_at(machine: &str, ticks: &Ticks) -> Option<u64> {
    let booted: u64 = line_value(machine, "btime ")?.parse().ok()?;
    booted.checked_add(ticks.started_at / TICKS_PER_SECOND)
}

/// Times in clock ticks.
struct Ticks {
    cpu_time: u64,
    /// Time between the start of the machine and of the process.
    started_at: u64,
}

/// Parses the fields 14, 15 and 22. The second field may contain spaces, so parsing starts after
/// its last bracket.
fn ticks(stat: &str) -> Option<Ticks> {
    let (_, rest) = stat.rsplit_once(')')?;
    let fields: Vec<&str> = rest.split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
    Some(Ticks {
        cpu_time: field(14)?.checked_add(field(15)?)?,
        started_at: field(22)?,
    })
}

/// Returns the rest of the line that starts with `key`.
fn line_value<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    let mut found = text.lines().filter_map(|line| line.strip_prefix(key));
    found.next().map(str::trim)
}

fn kibibytes(status: &str, key: &str) -> Option<u64> {
    let number = line_value(status, key)?.strip_suffix(" kB")?;
    number.parse::<u64>().ok()?.checked_mul(1024)
}

/// Limit of open files before and after a change. `None` means no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenFileLimit {
    /// Limit at the start of the process.
    pub previous: Option<u64>,
    /// New limit.
    pub current: Option<u64>,
}

/// Raises the limit of open files to the hard limit of the process.
pub fn raise_open_file_limit() -> io::Result<OpenFileLimit> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let all = Rlimit {
        current: maximum,
        maximum,
    };
    if current != maximum {
        setrlimit(Resource::Nofile, all)?;
    }
    Ok(OpenFileLimit {
        previous: current,
        current: getrlimit(Resource::Nofile).current,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_is_parsed_despite_parentheses_in_process_name() {
        let stat = "7 (a b) c) S 1 2 3 4 5 6 7 8 9 10 150 50 0 0 20 0 1 0 4200 9 9";
        let read = ticks(stat).unwrap();
        assert_eq!((read.cpu_time, read.started_at), (200, 4200));
        let status = "Name:\tx\nVmSize:\t  20 kB\nVmRSS:\t   12 kB\n";
        assert_eq!(kibibytes(status, "VmRSS:"), Some(12 * 1024));
        assert!(ticks("").is_none() && kibibytes("", "VmRSS:").is_none());
        assert_eq!(started_at("cpu 1 2\nbtime 1000\n", &read), Some(1042));
        assert_eq!(started_at("", &read), None);
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "requires /proc")]
    fn own_process_usage_is_nonzero() {
        let usage = process_usage().unwrap();
        assert!(usage.resident_bytes > 100_000 && usage.virtual_bytes > usage.resident_bytes);
        assert!(usage.open_files > 2 && usage.started_at.is_none_or(|at| at > 1_600_000_000));
    }

    #[test]
    fn open_file_limit_is_raised_to_maximum() {
        let raised = raise_open_file_limit().unwrap();
        assert_eq!(raised.current, getrlimit(Resource::Nofile).maximum);
        let again = raise_open_file_limit().unwrap();
        assert_eq!(
            (again.previous, again.current),
            (raised.current, raised.current)
        );
    }
}
