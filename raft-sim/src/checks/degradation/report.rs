//! The results of runs, and their tables.

use std::fmt;

use raft_core::Span;

use super::case::{Case, GrayFailure, Role, Trigger, Trouble};

/// The times of a run that has passed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Times {
    /// From the onset of a gray failure, or the end of a trigger, to the last request that failed or was slow.
    pub(super) outage: Span,
    /// The limit for that.
    pub(super) allowed: Span,
    /// The outage with a dead node instead of the faulty one.
    pub(super) dead_outage: Span,
}

/// The result of one case with one seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CaseReport {
    pub(super) case: Case,
    pub(super) seed: u64,
    pub(super) election_timeout: Span,
    pub(super) result: Result<Times, String>,
}

impl CaseReport {
    /// Returns the case.
    pub const fn case(&self) -> Case {
        self.case
    }

    /// Returns the demand that the run did not meet, if there is one. T stands for the election timeout.
    pub fn failure(&self) -> Option<&str> {
        self.result.as_ref().err().map(String::as_str)
    }
}

impl fmt::Display for CaseReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}, seed {}: {}",
            self.case,
            self.seed,
            self.failure().unwrap_or("passed")
        )
    }
}

/// The results of many runs. Its text has the tables of the longest times in Markdown, and a line for each failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    reports: Vec<CaseReport>,
}

impl FromIterator<CaseReport> for Summary {
    fn from_iter<I: IntoIterator<Item = CaseReport>>(reports: I) -> Self {
        Self {
            reports: reports.into_iter().collect(),
        }
    }
}

impl Summary {
    /// Returns the runs that have failed.
    pub fn failures(&self) -> impl Iterator<Item = &CaseReport> {
        self.reports.iter().filter(|report| report.result.is_err())
    }

    /// Returns the longest outage in some cases, unless one of them has failed.
    fn outage(&self, is_meant: impl Fn(&Case) -> bool) -> String {
        if self.failures().any(|report| is_meant(&report.case)) {
            return "failed".to_string();
        }
        self.longest(is_meant, |times| times.outage)
    }

    fn has_run(&self, is_meant: impl Fn(&Case) -> bool) -> bool {
        self.reports.iter().any(|report| is_meant(&report.case))
    }

    /// Returns the longest of one time in the runs of some cases that have passed, in election timeouts.
    fn longest(&self, is_meant: impl Fn(&Case) -> bool, time: fn(&Times) -> Span) -> String {
        let mut longest = None;
        for report in self.reports.iter().filter(|report| is_meant(&report.case)) {
            let Ok(times) = &report.result else {
                continue;
            };
            longest = longest.max(Some(
                (time(times).0 * 10).div_ceil(report.election_timeout.0),
            ));
        }
        longest.map_or("–".to_string(), |tenths| {
            format!("{}.{}", tenths / 10, tenths % 10)
        })
    }

    fn write_gray_failures(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "| sickness | allowed | {} |",
            Role::ALL.map(Role::name).join(" | ")
        )?;
        writeln!(f, "| --- | --: | --: | --: | --: | --: |")?;
        let has_role = |case: &Case, wanted| matches!(case.trouble, Trouble::Gray { role, .. } if role == wanted);
        let dead = Role::ALL
            .map(|role| self.longest(|case| has_role(case, role), |times| times.dead_outage));
        writeln!(f, "| dead | | {} |", dead.join(" | "))?;
        for row in GrayFailure::ALL {
            let is_in_row = |case: &Case| matches!(case.trouble, Trouble::Gray { gray_failure, .. } if gray_failure == row);
            if !self.has_run(is_in_row) {
                continue;
            }
            let allowed = self.longest(is_in_row, |times| times.allowed);
            let cells =
                Role::ALL.map(|role| self.outage(|case| is_in_row(case) && has_role(case, role)));
            writeln!(f, "| {} | {allowed} | {} |", row.name(), cells.join(" | "))?;
        }
        writeln!(f)
    }

    fn write_overloads(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "| trigger | duration | servers | allowed | hosts | allowed |"
        )?;
        writeln!(f, "| --- | --: | --: | --: | --: | --: |")?;
        for trigger in Trigger::ALL {
            for timeouts in Trigger::TIMEOUTS {
                let trouble = Trouble::Overload { trigger, timeouts };
                if !self.has_run(|case| case.trouble == trouble) {
                    continue;
                }
                write!(f, "| {} | {timeouts} |", trigger.name())?;
                for is_hosted in [false, true] {
                    let is_meant =
                        |case: &Case| case.trouble == trouble && case.shape.is_hosted == is_hosted;
                    let outage = self.outage(is_meant);
                    let allowed = self.longest(is_meant, |times| times.allowed);
                    write!(f, " {outage} | {allowed} |")?;
                }
                writeln!(f)?;
            }
        }
        writeln!(f)
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let troubles = || self.reports.iter().map(|report| report.case.trouble);
        if troubles().any(|trouble| matches!(trouble, Trouble::Gray { .. })) {
            self.write_gray_failures(f)?;
        }
        if troubles().any(|trouble| matches!(trouble, Trouble::Overload { .. })) {
            self.write_overloads(f)?;
        }
        for failure in self.failures() {
            writeln!(f, "- {failure}")?;
        }
        if self.failures().next().is_some() {
            // The next line would otherwise continue the list.
            writeln!(f)?;
        }
        writeln!(
            f,
            "{} of {} runs failed.",
            self.failures().count(),
            self.reports.len()
        )
    }
}
