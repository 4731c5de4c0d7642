"""Draw the steps of a history. They depend only on the seed, never on what a command did."""

from dataclasses import dataclass

ABSENCES = ("empty", "missing", "failing")
CLOCKS = ("-2d", "-10m", "+10m", "+2d")


@dataclass(frozen=True)
class Step:
    """The name and the arguments of a method of :class:`.steps.History`."""

    name: str
    options: dict

    def __str__(self):
        return f"{self.name}({', '.join(f'{name}={value!r}' for name, value in self.options.items())})"


def step(name, **options):
    return Step(name, options)


def history(rng):
    """Return a history with two or three disasters. It ends with a recovery, which judges the steps before it."""
    members = 3 if rng.random() < 0.05 else 1
    follow, kubernetes = rng.random() < 0.15, rng.random() < 0.5
    steps = [step("set_up", members=members, archivers=rng.randint(1, 3), follow=follow, kubernetes=kubernetes)]
    travels = not follow and rng.random() < 0.7  # an archiver that keeps running stays on its own site
    steps.append(step("ship", at_once=rng.random() < 0.5))
    disasters = 3 if rng.random() < 0.05 else 2
    for number in range(disasters):
        for _ in range(rng.choice([1, 1, 1, 2])):
            steps += [
                *_traffic(rng),
                *(_on_other_site(rng, members) if travels and rng.random() < 0.7 else _event(rng)),
            ]
        if rng.random() < 0.75:
            steps += _traffic(rng)
        steps += [step("write", count=rng.randrange(3)), _disaster(rng, first=not number, last=number == disasters - 1)]
    return steps


def _traffic(rng):
    write = step("write", count=rng.randint(1, 12))
    return [write, step("ship", at_once=rng.random() < 0.3)] if rng.random() < 0.85 else [write]


def _absence(rng):
    return {"away": rng.choice(ABSENCES) if rng.random() < 0.35 else "", "then": rng.choice(["ship", "back_up"])}


def _event(rng):
    restore = step("restore_older", age=rng.randrange(3), **_absence(rng))
    events = [
        (2, [step("back_up")]),
        (3, [step("prune", keep=rng.choice([1, 1, 2]))]),
        (2, [step("change_key")]),
        (2, [step("copy_and_lose_store", copies=rng.randint(1, 2))]),
        (2, [step("store_outage", away=rng.choice(ABSENCES))]),
        (2, [step("wrong_clock", command=rng.choice(["create", "archive"]), clock=rng.choice(CLOCKS))]),
        (1.5, [restore]),
        (2, [restore, *_traffic(rng), step("roll_back", **_absence(rng))]),
    ]
    return rng.choices([steps for _, steps in events], [weight for weight, _ in events])[0]


def _on_other_site(rng, members):
    """``offset`` counts from the current site, of three. A second move may therefore be a failback."""
    offset = rng.randint(1, 2)
    move = step("move", offset=offset, disks_lost=rng.random() < 0.5, declared=rng.random() < 0.75)
    back = step("move", offset=3 - offset, disks_lost=rng.random() < 0.5, declared=True)
    events = [
        (2, [move]),
        (2, [move, *_traffic(rng), back]),
        (1.5, [step("drill", offset=offset)]),
        (1.5, [step("copy_by_script", offset=offset, writes=rng.choice([0, 3]))]),
        (members == 1, [step("replace_host")]),
    ]
    return rng.choices([steps for _, steps in events], [weight for weight, _ in events])[0]


def _disaster(rng, *, first, last):
    new_machine = rng.random() < 0.5
    if rng.random() > (0.45 if first else 0.15):  # after a revision bump, an empty cluster cannot overtake
        return step("lose_disks", command=rng.choice(["restore", "recover"]), new_machine=new_machine)
    return step(
        "wipe",
        first_token=rng.random() < 0.5,
        overtakes=rng.random() < 0.6,
        prunes=rng.random() < 0.6,
        decision="restore" if last or rng.random() < 0.5 else "--new-cluster",
        new_machine=new_machine,
    )
