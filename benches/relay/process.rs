//! The time, CPU time and memory of other processes, as Linux counts them.

use std::time::{Duration, Instant};
use std::{fs, thread};

use crate::harness::{Postgres, Proc};
use crate::world::DEADLINE;

/// The kernel counts a process's time in these; fixed by Linux's interface to user space.
const TICKS_PER_SECOND: f64 = 100.0;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(5);

/// A program from its start to its end.
pub struct Run {
    pub seconds: f64,
    pub cpu_seconds: f64,
    pub peak_rss_mib: f64,
    pub stdout: String,
}

impl Run {
    /// Watches a program that has just been started, and must exit with `code`.
    pub fn of(mut program: Proc, code: i32) -> Self {
        let (began, mut peak_rss_mib) = (Instant::now(), 0.0);
        let children = || stat(std::process::id()).unwrap().ended_children;
        let before = children();
        while program.is_running() {
            assert!(began.elapsed() < DEADLINE, "the program hangs:\n{program}");
            // A high-water mark, so only the last interval can be missed.
            peak_rss_mib = memory_mib(&program, "VmHWM:").unwrap_or(peak_rss_mib);
            thread::sleep(SAMPLE_INTERVAL);
        }
        let (seconds, cpu_seconds) = (began.elapsed().as_secs_f64(), children() - before);
        let output = program.wait(DEADLINE);
        assert_eq!(output.code, Some(code), "{:.500}{}", output.stdout, output.stderr);
        Self { seconds, cpu_seconds, peak_rss_mib, stdout: output.stdout }
    }
}

/// A field of `/proc/PID/status`; none once the program has ended.
pub fn memory_mib(program: &Proc, field: &str) -> Option<f64> {
    let status = fs::read_to_string(format!("/proc/{}/status", program.id())).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(field))?;
    Some(line.split_whitespace().next()?.parse::<f64>().ok()? / 1024.0)
}

/// Returns the CPU time of one of the server's processes, or zero if that has just ended. The scheduler counts
/// nanoseconds, whereas an idle session would hardly reach one tick.
pub fn backend_cpu_seconds(backend: u32) -> f64 {
    let Ok(schedstat) = fs::read_to_string(format!("/proc/{backend}/schedstat")) else { return 0.0 };
    schedstat.split_whitespace().next().unwrap().parse::<f64>().unwrap() / 1e9
}

/// Of all the server's processes, also those that have ended.
pub fn server_cpu_seconds(server: &Postgres) -> f64 {
    let lock = fs::read_to_string(server.folder().join("data/postmaster.pid")).unwrap();
    let postmaster: u32 = lock.lines().next().unwrap().trim().parse().unwrap();
    let ended = || stat(postmaster).unwrap().ended_children;
    loop {
        let ended_before = ended();
        let all = fs::read_dir("/proc").unwrap().filter_map(|it| it.ok()?.file_name().to_str()?.parse().ok());
        let children = all.filter(|process| stat(*process).is_some_and(|it| it.parent == postmaster));
        let running: f64 = children.chain([postmaster]).map(backend_cpu_seconds).sum();
        // A session that has ended meanwhile may be in neither sum, so the count is then repeated.
        if ended() == ended_before {
            return ended_before + running;
        }
    }
}

/// Returns the CPU time of all threads of a running process.
pub fn own_cpu_seconds(process: u32) -> f64 {
    stat(process).unwrap().own
}

/// CPU times are in seconds.
struct Stat {
    parent: u32,
    own: f64,
    ended_children: f64,
}

fn stat(process: u32) -> Option<Stat> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // The second field is the name in parentheses and may hold spaces. The parent is the 4th, the process's own times
    // are the 14th and the 15th, and those of ended children are the 16th and the 17th.
    let fields: Vec<&str> = stat.rsplit(')').next()?.split_whitespace().collect();
    let seconds = |at: usize| fields[at].parse::<f64>().unwrap() / TICKS_PER_SECOND;
    let parent = fields.get(1)?.parse().ok()?;
    Some(Stat { parent, own: seconds(11) + seconds(12), ended_children: seconds(13) + seconds(14) })
}
