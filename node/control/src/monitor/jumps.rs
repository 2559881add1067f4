//! The time for expiries, which one wrong clock must not shorten.
//!
//! Members check each other's clocks. A single peer can only compare its clock with earlier readings, and cannot
//! tell a wrong clock from a long stop. So it doubts a jump for as long as the jump is, but at most for a day.
//! That limit does not apply to a jump that would expire the whole trash.

use std::{path::PathBuf, time::Duration};

use futures::future::BoxFuture;
use ipfs_cluster_protocol::{
    api::overview::{ProblemCode, Severity},
    time::{Timestamp, millis},
    trash::KEPT_MS,
    units::format_span,
};
use ipfs_cluster_runtime::{
    env::{Env, wall_clock},
    saved_file::SavedFile,
};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{CLOCK_OFFSET_MAX_MS, Monitor, OwnProblem};

/// Interval at which the peer saves its reading of the clock.
const SAVE_INTERVAL: Duration = Duration::from_secs(300);
/// Smallest jump in milliseconds. After a restart, the last reading is as old as [`SAVE_INTERVAL`].
const JUMP_MS_MIN: u64 = 900_000;
/// Longest doubt in milliseconds.
const DOUBT_MS_MAX: u64 = 24 * 3600 * 1000;

/// Last reading of the clock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Reading {
    at: Option<Timestamp>,
    /// Sum of the doubted jumps.
    jump_ms: i64,
    /// Time for which the peer has run with this doubt.
    doubted_ms: u64,
    /// Whether one of the jumps would expire the whole trash.
    #[serde(default)]
    is_far: bool,
}

impl Reading {
    fn advance(&mut self, now: Timestamp, elapsed_ms: u64) {
        let expected = self
            .at
            .replace(now)
            .map_or(now, |at| at.plus_ms(elapsed_ms));
        let jump = now.0.wrapping_sub(expected.0).cast_signed();
        self.doubted_ms = self.doubted_ms.saturating_add(elapsed_ms);
        if jump.unsigned_abs() >= JUMP_MS_MIN {
            // A machine that stops each night still comes to an end of its doubt.
            if jump.unsigned_abs() > self.jump_ms.unsigned_abs() {
                self.doubted_ms = 0;
            }
            self.jump_ms = self.jump_ms.saturating_add(jump);
            self.is_far |= jump.unsigned_abs() > KEPT_MS;
        }
        let size = self.jump_ms.unsigned_abs();
        self.is_far &= size > KEPT_MS;
        let doubt = if self.is_far {
            size
        } else {
            size.min(DOUBT_MS_MAX)
        };
        if size < JUMP_MS_MIN || self.doubted_ms >= doubt {
            (self.jump_ms, self.doubted_ms, self.is_far) = (0, 0, false);
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Jumps(Reading, Option<Instant>);

impl Monitor {
    fn read_clock(&self) -> Reading {
        let is_confirmed = self.0.state.lock().members.len() > 1 && self.clock_is_confirmed();
        let Jumps(reading, read_at) = &mut *self.0.jumps.lock();
        let read_at = read_at.get_or_insert_with(Instant::now);
        let elapsed_ms = millis(read_at.elapsed());
        *read_at += Duration::from_millis(elapsed_ms);
        if is_confirmed {
            *reading = Reading::default();
        }
        reading.advance(wall_clock(), elapsed_ms);
        *reading
    }

    /// Returns a time that has surely come, or `None` unless most members confirm the clock.
    pub(crate) fn earliest_time(&self) -> Option<Timestamp> {
        let Reading { at, jump_ms, .. } = self.read_clock();
        self.clock_is_confirmed().then_some(Timestamp(
            at?.0.saturating_sub(jump_ms.max(0).unsigned_abs()),
        ))
    }

    /// Returns the time up to which claims have expired, even without a confirmed clock.
    pub(crate) fn expiry_time(&self) -> Timestamp {
        self.earliest_time()
            .unwrap_or_else(|| self.corrected_clock())
    }

    /// Returns the time from which a lifetime counts. In doubt, it is the later one.
    pub(crate) fn latest_time(&self) -> Timestamp {
        let mut offsets = self.clock_offsets_ms();
        if offsets.is_empty() {
            return wall_clock().plus_ms(self.read_clock().jump_ms.min(0).unsigned_abs());
        }
        offsets.push(0);
        offsets.sort_unstable();
        match offsets[offsets.len() / 2] {
            offset if offset.unsigned_abs() > CLOCK_OFFSET_MAX_MS => {
                Timestamp(wall_clock().0.saturating_add_signed(offset))
            }
            _ => wall_clock(),
        }
    }

    /// Loads the last reading of the clock. Returns the task that saves the next ones.
    #[doc(hidden)]
    pub async fn watch_clock(self, path: PathBuf, env: &Env) -> BoxFuture<'static, ()> {
        let (file, reading) = SavedFile::open(path, "clock", env).await;
        *self.0.jumps.lock() = Jumps(reading, None);
        Box::pin(async move {
            loop {
                let reading = self.read_clock();
                let size = reading.jump_ms.unsigned_abs();
                // Shorter jumps are usually stops, and the trash outlasts them.
                let problem =
                    (reading.is_far && self.0.state.lock().members.len() <= 1).then(|| {
                        let message = format!(
                            "the clock has jumped by {}, so pins and the trash expire that much later",
                            format_span(Duration::from_millis(size))
                        );
                        OwnProblem::new(
                            Severity::Warning,
                            message,
                            "correct the date of the machine; if it is right, stop the peer, delete the file `clock` next to service.json, and start it",
                        )
                    });
                self.report_problem(ProblemCode::ClockOff, problem);
                file.save(reading).await;
                sleep(SAVE_INTERVAL).await;
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    #[test]
    fn jump_counts_only_after_its_doubt() {
        let mut reading = Reading::default();
        // Hour on the clock, hours of running time, and the doubted jump in hours.
        for (now, elapsed, jump) in [
            (100, 0, 0),
            (9700, 0, 9600),
            (9723, 23, 9600),
            (123, 0, 0),
            (120, 0, -3),
            (123, 0, 0),
            (9723, 0, 9600),
            (9923, 200, 9600),
            (323, 0, 0),
            (423, 0, 100),
            (447, 24, 0),
            (449, 0, 2),
            (451, 2, 0),
        ] {
            reading.advance(Timestamp(now * HOUR), elapsed * HOUR);
            assert_eq!(reading.jump_ms / HOUR.cast_signed(), jump, "hour {now}");
        }
    }
}
