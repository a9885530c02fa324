"""PNG plots of the scale study. They need matplotlib, from the `study` extra."""

from __future__ import annotations

from pathlib import Path

from crdtsync.devtools.sim.study import Figures, Study
from crdtsync.support.extras import install_advice

CURVES = {
    "rounds": "gossip rounds from the last write to convergence",
    "burst": "seconds from a burst to convergence",
    "partition": "seconds from the end of a partition to convergence",
    "messages": "messages sent per node per second",
    "bytes": "bytes sent per node per second",
    "redundancy": "rows sent per row that was new to its receiver",
}


def save_plots(study: Study, directory: Path) -> str:
    """Write NAME.png for each of CURVES, by cluster size, with one line per loss rate. Return "" or an error."""
    try:
        from matplotlib.figure import Figure
    except ImportError as error:
        return f"no plots: {error}. {install_advice('study')}"
    for name, label in CURVES.items():
        figure = Figure(figsize=(7, 4.5), layout="constrained")
        axes = figure.add_subplot(xlabel="nodes", ylabel=label, xscale="log")
        for loss in sorted({run.loss for run in study.runs}):
            points = [(run.nodes, value) for run in study.runs if run.loss == loss and (value := _of(run, name))]
            axes.plot([nodes for nodes, _ in points], [value for _, value in points], "o-", label=f"{loss:.0%} lost")
        axes.set_ylim(bottom=0)
        axes.grid(alpha=0.3)
        axes.legend()
        figure.savefig(directory / f"{name}.png", dpi=120)
    return ""


def _of(run: Figures, name: str) -> float | None:
    value: float | None = getattr(run, name)
    return value
