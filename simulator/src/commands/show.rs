//! `show`: lists the scenarios, or prints one of them.

use std::process::ExitCode;

use clap::Args;
use serde_json::json;

use super::Format;
use crate::scenario::Scenario;

/// Selects the scenario to print.
#[derive(Debug, Args)]
pub(super) struct ShowArgs {
    /// Print this scenario, a name or a TOML file; without it, list the names.
    #[arg(value_name = "NAME|FILE")]
    scenario: Option<String>,
    /// Replace the random settings and faults by those of this seed.
    #[arg(long, requires = "scenario")]
    seed: Option<u64>,
    /// List the bugs for `--bug`, and the properties that detect them.
    #[arg(long, conflicts_with = "scenario")]
    bugs: bool,
}

pub(super) fn execute(args: &ShowArgs, format: Format) -> anyhow::Result<ExitCode> {
    if let Some(name) = &args.scenario {
        let mut scenario = Scenario::load(name)?;
        if let Some(seed) = args.seed {
            scenario.seed = seed;
            scenario.randomize();
            scenario.add_random_faults();
        }
        let text = scenario.to_toml()?;
        format.result(text.trim_end(), &serde_json::to_value(&scenario)?);
        return Ok(ExitCode::SUCCESS);
    }
    if args.bugs {
        for name in Scenario::names()? {
            for found in Scenario::load(&name)?.finds {
                let bug = toml::Value::try_from(found.bug)?;
                let bug = bug.as_str().unwrap_or_default();
                let json = json!({"name": bug, "property": found.by, "scenario": name});
                format.result(format!("{bug:<28} {} in {name}", found.by), &json);
            }
        }
        return Ok(ExitCode::SUCCESS);
    }
    for name in Scenario::names()? {
        let about = Scenario::load(&name)?.about;
        let json = json!({"name": name, "about": about});
        format.result(format!("{name:<24} {about}"), &json);
    }
    Ok(ExitCode::SUCCESS)
}
