"""A whole cluster with its clients in one process, from one seed.

    python -m tests.simulation.cluster 17              replay seed 17, with all logs
    python -m tests.simulation.cluster 0 --count 200   run 200 seeds, and name those that fail

Each seed runs in a fork of one process, under `system.c`, with a fixed PYTHONHASHSEED.
"""

from __future__ import annotations

import argparse
import ctypes
import faulthandler
import gc
import importlib
import os
import pkgutil
import resource
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any, Final, NoReturn

CPU_S_MAX: Final = 45


def main() -> NoReturn:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("seed", type=int)
    parser.add_argument("--count", type=int, help="run so many seeds from that one on, without their logs")
    parser.add_argument("--bug", help="put a known bug back in: a function of bugs.py")
    parser.add_argument("--harsh", action="store_true", help="more loads, more faults, and more of them on disks")
    parser.add_argument("--power", action="store_true", help="mostly power cuts and corrupt files")
    parser.add_argument("--condition", help="begin every run with this function of conditions.py")
    parser.add_argument("--storage", choices=("tiered", "diskless"), help="of all topics, in a faulty object store")
    parser.add_argument("--operators", action="store_true", help="restore clusters, and turn tiering on and off")
    parser.add_argument("--queues", action="store_true", help="run a job queue instead of the other loads")
    parser.add_argument("--mirroring", action="store_true", help="run `ottla migrate` between two clusters")
    parser.add_argument("--until-failure", action="store_true")
    options = parser.parse_args()
    if not hasattr(ctypes.CDLL(None), "sim_random"):
        sys.exit(_run_preloaded())
    _import_all()
    failures = runs = 0
    for seed in range(options.seed, options.seed + (options.count or 1)):
        runs += 1
        if (pid := os.fork()) == 0:
            _live(seed, options)
        if status := os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]):
            failures += 1
            more = f" --bug {options.bug}" * bool(options.bug) + " --harsh" * options.harsh
            more += " --operators" * options.operators + " --queues" * options.queues
            more += " --mirroring" * options.mirroring + " --power" * options.power
            more += f" --condition {options.condition}" * bool(options.condition)
            more += f" --storage {options.storage}" * bool(options.storage)
            print(
                f"FAILED with status {status}; replay it: python -m tests.simulation.cluster {seed}{more}", flush=True
            )
            if options.until_failure:
                break
    print(f"simulation: {runs - failures} passed, {failures} failed")
    sys.exit(failures > 0)


def _run_preloaded() -> int:
    with tempfile.TemporaryDirectory() as directory:
        library = Path(directory, "system.so")
        subprocess.run(
            ["cc", "-O1", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("system.c")], check=True
        )
        environment = os.environ | {"LD_PRELOAD": str(library), "PYTHONHASHSEED": "0"}
        command = [sys.executable, "-m", "tests.simulation.cluster", *sys.argv[1:]]
        return subprocess.run(
            command, env=environment | {"PYTHONPATH": os.getcwd()}, cwd=directory, check=False
        ).returncode


def _import_all() -> None:
    """Import all modules once for all seeds, including those that the server imports lazily."""
    for name in ("ottla._protocol", "ottla.broker", "tests.simulation.cluster"):
        for module in pkgutil.walk_packages(importlib.import_module(name).__path__, f"{name}."):
            # The imports of the protocol's generator and of its input take seconds.
            if not module.name.endswith(("__main__", ".generate", ".later_schemas")):
                importlib.import_module(module.name)
    gc.disable()  # garbage collection would close the descriptors of killed processes at nondeterministic times


def _live(seed: int, options: argparse.Namespace) -> NoReturn:
    import trio

    from tests.simulation.cluster import bugs
    from tests.simulation.cluster.faults import POWER_FAULTS
    from tests.simulation.cluster.mirroring import bugs as mirroring_bugs
    from tests.simulation.cluster.mirroring.world import MirrorWorld
    from tests.simulation.cluster.operators.world import OperatedWorld
    from tests.simulation.cluster.queues import QueueWorld
    from tests.simulation.cluster.world import World

    def end(failure: str | None) -> NoReturn:
        print(f"seed {seed}: {failure or f'passed, digest {world.digest.hexdigest()[:16]}'}", flush=True)
        os._exit(failure is not None)

    ctypes.c_uint64.in_dll(ctypes.CDLL(None), "sim_random").value = seed
    faulthandler.register(signal.SIGXCPU, chain=True)
    cpu_s_max = CPU_S_MAX * (3 if options.operators else 1)
    resource.setrlimit(resource.RLIMIT_CPU, (cpu_s_max, cpu_s_max + 1))
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    # With an injected bug, run no random scenario from `conditions`: it could time out before the bug loses any record.
    bug, storage, is_verbose = options.bug, options.storage, options.count is None
    condition = options.condition or ("" if bug or storage or options.queues else None)
    world: Any
    if options.mirroring:
        world = MirrorWorld(seed, Path(f"data{seed}"), is_verbose=is_verbose, end=end)
    elif options.operators:
        world = OperatedWorld(seed, Path(f"data{seed}"), is_verbose=is_verbose, end=end)
    else:
        world = (QueueWorld if options.queues else World)(
            seed,
            Path("data"),
            is_harsh=options.harsh,
            is_verbose=is_verbose,
            condition=condition,
            storage=storage,
            end=end,
        )
    if options.power:
        world.faults = POWER_FAULTS
    if bug:
        world.commits_offsets = False  # unless the bug concerns them: their checks would hide the bug's own symptom
        getattr(mirroring_bugs if options.mirroring else bugs, bug)(world)
    trio.run(world.live, clock=world.loop, instruments=[world.loop])


if __name__ == "__main__":
    main()
