"""Imports the user's code and finds its bus. The supervisor and each child do this in the same way."""

import importlib.util
import logging
import os
import sys
from pathlib import Path
from types import ModuleType

from .._bus import Bus
from .._errors import log
from .._workers import django
from .._workers.running import supervised
from .options import UsageError

LOG_FORMAT = "%(asctime)s %(levelname)s [%(process)d] %(name)s: %(message)s"


def load(target: str, log_level: str) -> Bus:
    """Raises `UsageError` if the target names no bus. An exception of the imported code passes through."""
    supervised.set()
    location, _, variable = target.partition(":")
    sys.path.insert(0, os.getcwd())
    module = import_file(Path(location).absolute()) if location.endswith(".py") else import_module(location)
    django.set_up()  # The module may have named the settings itself.
    if not location.endswith(".py"):  # A file could be imported again, under its application's name.
        django.import_tasks()
    configure_logging(log_level)
    return find_bus(module, variable)


def import_module(name: str) -> ModuleType:
    if not all(name.split(".")):
        raise UsageError(f"{name!r} is not a module or a file: write it as shop.tasks or shop/tasks.py")

    django.set_up()
    try:
        if (spec := importlib.util.find_spec(name)) and spec.origin:
            sys.argv = [spec.origin]  # As under `python -m`. `quipu.compat` names its queue after the program.
        return importlib.import_module(name)
    except ModuleNotFoundError as error:
        if f"{name}.".startswith(f"{error.name}."):
            raise UsageError(f"there is no module {name} in {os.getcwd()} or on PYTHONPATH") from None
        raise


def import_file(path: Path) -> ModuleType:
    if not path.is_file():
        raise UsageError(f"there is no file {path}")

    sys.argv = [str(path)]
    sys.path.insert(0, str(path.parent))
    django.set_up()

    name = path.stem
    if loaded := sys.modules.get(name):
        if getattr(loaded, "__file__", None) == str(path):
            return loaded
        name = f"__{name}__"  # A file such as email.py must not replace the standard module.

    spec = importlib.util.spec_from_file_location(name, path)
    assert spec and spec.loader
    module = sys.modules[name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def find_bus(module: ModuleType, variable: str) -> Bus:
    # `isinstance` would evaluate lazy objects, such as Django's settings.
    buses: dict[str, Bus] = {name: it for name, it in vars(module).items() if issubclass(type(it), Bus)}
    if variable in buses:
        return buses[variable]
    if variable:
        raise UsageError(f"{module.__name__}.{variable} is not a quipu.Bus; its buses: {', '.join(buses) or 'none'}")
    if len(set(buses.values())) > 1:
        raise UsageError(f"{module.__name__} has several buses: append :{' or :'.join(buses)} to the target")

    bus = next(iter(buses.values()), None) or compat_bus()
    if bus is None:
        raise UsageError(f"{module.__name__} has no quipu.Bus: create or import one at the top level of the module")
    return bus


def compat_bus() -> Bus | None:
    """The bus of `quipu.compat.subscribe`, if the application has imported that package."""
    compat = sys.modules.get("quipu.compat")
    return compat.default_bus() if compat else None


def configure_logging(level: str) -> None:
    """Call it after the import, so that the application's own configuration has precedence."""
    log.disabled = False  # By default, `dictConfig` disables the loggers that exist.
    if not log.hasHandlers():
        logging.basicConfig(format=LOG_FORMAT, level="INFO" if level == "debug" else level.upper())
    if log.level == logging.NOTSET:
        log.setLevel(level.upper())
