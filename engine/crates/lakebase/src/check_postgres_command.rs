//! The command `lakebase check-postgres`.

use std::{path::PathBuf, time::Instant};

use postgres_check::Installation;

use crate::{
    CommandResult,
    prove_command::{check_user, existing},
};

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Directory with the programs `postgres` and `initdb`
    #[arg(long, value_name = "DIR", default_value = "/usr/lib/postgresql/17/bin")]
    postgres_bin: PathBuf,
    /// System user that PostgreSQL runs as; root must give one
    #[arg(long, value_name = "USER")]
    postgres_user: Option<String>,
    /// Directory for the scratch database, some 100 MB
    #[arg(long, value_name = "DIR", default_value_os_t = std::env::temp_dir())]
    scratch: PathBuf,
    /// Note a pass in the directory that LAKEBASE_CHECKED_POSTGRES names, so that computes need not repeat the check
    #[arg(long)]
    remember: bool,
}

pub(crate) fn run(arguments: &Arguments) -> CommandResult {
    let began = Instant::now();
    check_user(arguments.postgres_user.as_deref())?;
    existing("--postgres-bin", &arguments.postgres_bin.join("postgres"))?;
    let variable = postgres_check::MARKS_VARIABLE;
    let marks =
        arguments.remember.then(|| std::env::var_os(variable).ok_or(format!("--remember: {variable} is not set")));
    let marks = marks.transpose()?.map(PathBuf::from);
    let installation = Installation {
        bin_dir: existing("--postgres-bin", &arguments.postgres_bin)?,
        user: compute::postgres_user(arguments.postgres_user.as_deref())?,
    };
    let release = format!("PostgreSQL {}", installation.release()?);
    let scratch = existing("--scratch", &arguments.scratch)?.join(format!("lakebase-check-{}", uuid::Uuid::new_v4()));
    let passed = postgres_check::check(&installation, &scratch)
        .map_err(|error| format!("{release} has failed the check: {error}"))?;
    if let Some(marks) = marks {
        postgres_check::remember(&passed, &marks)?;
    }
    let seconds = began.elapsed().as_secs_f64();
    println!("{release} has passed: {} records and {} pages compared in {seconds:.1} s", passed.records, passed.pages);
    Ok(())
}
