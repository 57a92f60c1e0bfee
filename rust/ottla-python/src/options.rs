//! Parses the configuration that Python passes as strings, keyed by Kafka's setting names.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use ottla_log::config::LogConfig;
use ottla_plane::data_plane::Options;
use ottla_plane::data_plane::rules::ProduceRules;
use ottla_plane::replication::FetcherOptions;
use pyo3::prelude::*;

use crate::errors::into_py;

/// Replaces the default of `num.network.threads`, so that a test suite can run all its brokers with several threads.
const TEST_THREADS: &str = "TEST_OTTLA_NETWORK_THREADS";

/// Parses the data plane's options from a broker's configuration. Other keys are ignored.
pub fn parse_options(py: Python<'_>, given: &HashMap<String, String>) -> PyResult<Options> {
    let mut options = Options {
        seed: RandomState::new().hash_one(()),
        ..Options::default()
    };
    if let Ok(threads) = std::env::var(TEST_THREADS) {
        let set = options.set("num.network.threads", &threads);
        set.map_err(|error| into_py(py, &error))?;
    }
    for (key, value) in given {
        options.set(key, value).map_err(|error| into_py(py, &error))?;
    }
    Ok(options)
}

/// Parses the replica fetcher options from a broker's configuration. Other keys are ignored.
pub fn parse_fetcher_options(
    py: Python<'_>,
    node_id: i32,
    given: &HashMap<String, String>,
) -> PyResult<FetcherOptions> {
    let mut options = FetcherOptions {
        node_id,
        ..FetcherOptions::default()
    };
    for (key, value) in given {
        options.set(key, value).map_err(|error| into_py(py, &error))?;
    }
    Ok(options)
}

/// Parses a partition's settings from its topic's configuration.
pub fn parse_config(py: Python<'_>, config: &HashMap<String, String>) -> PyResult<(LogConfig, ProduceRules)> {
    let (mut log_config, mut rules) = (LogConfig::default(), ProduceRules::default());
    for (key, value) in config {
        let set = log_config.set(key, value).and_then(|_| rules.set(key, value));
        set.map_err(|error| into_py(py, &error))?;
    }
    Ok((log_config, rules))
}
