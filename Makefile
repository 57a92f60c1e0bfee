# Every target does its own set-up in .venv. Needed on the machine: Python 3.11 or later and a Rust toolchain.
# FUZZ_SECONDS bounds each target of `make fuzz`. TEST_WORKERS processes share the tests of `make test`, which wait more
# than they compute, and COMPAT_WORKERS those of `make compat`, each with a broker of its own; 0 is for a debugger.
# PROFILE=dev builds the native module unoptimised, and faster again; figures are measured with that of a release.
# SOAK_SECONDS bounds one battery of `make soak`. SEEDS is the number of simulated clusters of `make test`, if any.

PYTHON ?= $(shell command -v python3.11 || command -v python3)
PROFILE ?= quick
SOAK_SECONDS ?= 300
SEEDS ?= 200
FUZZ_SECONDS ?= 300
PYTEST_ARGS ?=
TEST_WORKERS ?= 4
COMPAT_WORKERS ?= 2
BENCH_ARGS ?=
PROFILE_ARGS ?=

BIN := .venv/bin
DEPS := .venv/.deps
COMPAT_DEPS := .venv/.deps-compat
NATIVE := .venv/.native-$(PROFILE)
RUST_SOURCES := Cargo.toml Cargo.lock $(shell find rust/ottla-core/src rust/ottla-io/src rust/ottla-python -name '*.rs' -o -name Cargo.toml)

# Tests start some two hundred interpreters, which compile everything again where they may not keep it.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: run test test-rust test-simulation test-python check compat compat-tools connect connect-light connect-tools bench profile soak fuzz fmt clean

run: $(NATIVE)
	$(BIN)/ottla demo --logs-dir examples

CARGO_TEST := cargo test --quiet --profile quick --package ottla-core --package ottla-io

# Rust's tests and the simulation take what those in Python leave of the processors while they wait.
test: $(NATIVE)
	$(CARGO_TEST) --no-run
	$(MAKE) --no-print-directory --jobs=3 test-rust $(if $(filter 0,$(SEEDS)),,test-simulation) test-python

test-rust:
	+nice $(CARGO_TEST)

test-simulation: $(NATIVE)
	nice -n 19 $(BIN)/python -m tests.sim.cluster 0 --count $(SEEDS)

# PYTEST_ARGS may select tests of one kind only: then pytest says 5 of the other.
MAY_BE_NONE := $(if $(PYTEST_ARGS),|| [ $$? -eq 5 ])
OURS := --ignore tests/compat --ignore tests/systems
SLOWEST := --durations 15 --durations-min 1

test-python: $(NATIVE)
	$(BIN)/python -m pytest -m "not soak and not alone" $(OURS) --numprocesses $(TEST_WORKERS) \
	  $(SLOWEST) $(PYTEST_ARGS) $(MAY_BE_NONE)
	$(BIN)/python -m pytest -m alone $(OURS) $(SLOWEST) $(PYTEST_ARGS) $(MAY_BE_NONE)

# conda-forge's build installs in seconds. Without micromamba, cargo compiles it, which takes some minutes once.
DENY_VERSION := 0.19.0
DENY_ROOT := $(CURDIR)/.tools/cargo-deny-$(DENY_VERSION)

$(DENY_ROOT)/bin/cargo-deny:
	micromamba create -q -y -p $(DENY_ROOT) --override-channels -c conda-forge cargo-deny=$(DENY_VERSION) \
	  || cargo install --quiet --locked --debug --root $(DENY_ROOT) cargo-deny@$(DENY_VERSION)

check: $(NATIVE) $(DENY_ROOT)/bin/cargo-deny
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy
	$(BIN)/python -m mypy.stubtest --ignore-unused-allowlist --allowlist tests/arch/stubtest-allowlist.txt ottla._native
	$(BIN)/lint-imports
	$(BIN)/python -m ottla.protocol.generate --check
	cargo fmt --check
	PATH="$(DENY_ROOT)/bin:$$PATH" cargo deny check bans licenses sources
	cargo clippy --quiet --profile quick --workspace --all-targets -- -D warnings

# What the foreign clients need, installed: downloads and compilers, no tests.
compat-tools: $(COMPAT_DEPS)
	tests/compat/install.sh

compat: $(NATIVE) compat-tools
	$(BIN)/python -m pytest -m "compat and not soak" -p no:unraisableexception --numprocesses $(COMPAT_WORKERS) \
	  $(SLOWEST) $(PYTEST_ARGS) tests/compat
	$(BIN)/python -m tests.compat.report

# The part of `make connect` that CI runs: MySQL into OpenSearch, and the systems that start in a moment.
connect-tools:
	tests/systems/install.sh mariadb opensearch postgresql redis nginx

connect-light: $(NATIVE) connect-tools
	$(BIN)/python -m pytest -m light --numprocesses 2 --dist loadfile $(SLOWEST) $(PYTEST_ARGS) tests/systems

# Connectors against the real servers. Each file of tests installs and starts its own system, and ends it.
connect: $(NATIVE)
	$(BIN)/python -m pytest -m systems $(SLOWEST) $(PYTEST_ARGS) tests/systems

.PHONY: connect-demo
connect-demo: $(NATIVE)
	$(BIN)/python -m tests.systems.demo

bench: compat-tools
	$(MAKE) --no-print-directory PROFILE=release .venv/.native-release
	$(BIN)/python -m pip install --quiet --constraint constraints.txt --group bench
	$(BIN)/python -m bench --jars .tools/java/lib $(BENCH_ARGS)

# Needs Linux's `perf` on the machine; takes the drawing from the crate inferno.
profile: compat-tools
	$(MAKE) --no-print-directory PROFILE=release .venv/.native-release
	$(BIN)/python -m pip install --quiet --constraint constraints.txt --group bench
	test -x .tools/cargo/bin/inferno-flamegraph || cargo install --quiet --locked --root .tools/cargo inferno
	PATH="$(CURDIR)/.tools/cargo/bin:$$PATH" $(BIN)/python -m bench.profile --jars .tools/java/lib $(PROFILE_ARGS)

soak: $(NATIVE) compat-tools
	SOAK_SECONDS=$(SOAK_SECONDS) $(BIN)/python -m pytest -m soak -p no:unraisableexception $(PYTEST_ARGS)

# libFuzzer with the coverage that the stable compiler can give. Findings stay in rust/fuzz/artifacts.
FUZZ_FLAGS := --cfg fuzzing -Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
  -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
  -Cllvm-args=-sanitizer-coverage-trace-compares -Ccodegen-units=1
FUZZ_TARGET := x86_64-unknown-linux-gnu
FUZZ_NAMES := $(notdir $(basename $(wildcard rust/fuzz/fuzz_targets/*.rs)))

fuzz: $(NATIVE)
	$(BIN)/python -m pip install --quiet --constraint constraints.txt --group fuzz
	mkdir -p rust/fuzz/artifacts/login
	$(BIN)/python -m tests.kit.login_fuzzing rust/fuzz/corpus/login -artifact_prefix=rust/fuzz/artifacts/login/ \
	  -max_total_time=$(FUZZ_SECONDS)
	$(BIN)/python rust/fuzz/seeds.py
	cd rust/fuzz && RUSTFLAGS="$(FUZZ_FLAGS)" cargo build --release --target $(FUZZ_TARGET)
	cd rust/fuzz && for name in $(FUZZ_NAMES); do \
	  mkdir -p corpus/$$name artifacts/$$name && \
	  target/$(FUZZ_TARGET)/release/$$name corpus/$$name -artifact_prefix=artifacts/$$name/ \
	    -max_total_time=$(FUZZ_SECONDS) -max_len=4096 -rss_limit_mb=1024 || exit 1; done

fmt: $(DEPS)
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .
	cargo fmt

clean:
	rm -rf .venv .tools target python/ottla/_native*.so

$(BIN)/python:
	$(PYTHON) -m venv .venv

$(DEPS): pyproject.toml constraints.txt | $(BIN)/python
	$(BIN)/python -m pip install --quiet --upgrade --constraint constraints.txt pip
	$(BIN)/python -m pip install --quiet --constraint constraints.txt --group build --group test --group check
	touch $@

$(COMPAT_DEPS): $(DEPS)
	$(BIN)/python -m pip install --quiet --constraint constraints.txt --group compat
	touch $@

# Installed editable, so that only a change of Rust sources needs a build.
$(NATIVE): $(DEPS) $(RUST_SOURCES)
	PIP_CONSTRAINT=constraints.txt $(BIN)/maturin develop --quiet --profile $(PROFILE)
	$(BIN)/python -m compileall -q python/ottla
	rm -f .venv/.native-*
	touch $@
