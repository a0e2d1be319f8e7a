"""Puts the script of a site under the method. Its DDP models go on averaging within the site.

The job's model is fixed when the site joins, in the script's first step. So it has the parameters
of all optimizers, and those that the script has frozen after DDP wrapped them, to train them later.
"""

from __future__ import annotations

import types
from typing import Any

from torch.nn import ModuleList
from torch.nn.parallel import DistributedDataParallel as DDP
from torch.optim import Optimizer

from ... import Error
from ..attaching._taken import TakenTraining
from ..attaching._takeover import ParameterIds, Takeover
from ..checkpoints._checkpoint import Entry, LoadedEntries
from ..context._claims import Claim
from ..context._context import Context
from ..context._findings import Rule, listed
from ..context._ranks import Ranks
from ..engines._engines import Engine
from ..model._replica import Replica, optimized
from ..model._sharded import is_sharded
from ..stepping._training import Training
from ..stepping._trainings import Trainings
from ._engine import SiteEngine, restore_own_weights
from ._model import FirstPass, site_size
from ._site import Progress, Site


class SiteTraining(TakenTraining):
    """The job itself announces the training and ends it, so only the steps are as usual."""

    site: Site  # SiteTakeover sets it.

    def _create_engine(self) -> Engine:
        return SiteEngine(self.context, self.replica, self._update, self.site, self.spec)

    def _ranks_kept_equal(self, engine: Engine) -> Ranks:
        return tuple(range(site_size()))

    def _report_beginning(self, engine: Engine, spec: str, prints_banner: bool) -> None:
        pass

    def finish(self, extensible: bool = False) -> None:
        self.leave()
        self.compare_ranks(follows_step=extensible)
        self.rules.judge_own(self.engine)
        self.context.readings.deliver(waits=True)


class SiteTakeover(Takeover):
    def __init__(
        self, context: Context, trainings: Trainings[Training], loaded: LoadedEntries, spec: str
    ) -> None:
        super().__init__(context, trainings, loaded, spec)
        self._first_pass = FirstPass()
        self._site: Site | None = None

    # ---- what the script does ----

    def add_model(self, model: DDP) -> None:
        claim = Claim.on(model, self.spec, (self._context.rank(),), syncs_gradients=True)
        claim.is_left_to_ddp = True
        self._context.claims.by_model[model] = claim

    def note_load(self, optimizer: Optimizer, entry: Entry | None) -> None:
        if self._site is None:
            self._loaded[optimizer] = entry
            restore_own_weights(optimizer, entry)
        elif any(each.replica.optimizer is optimizer for each in self._by_parameters.values()):
            raise Error(
                "--sites: the script loads a checkpoint after it has joined the job, which would "
                "replace the job's model: load it before the first step"
            )

    def _resume_if_loaded(self, optimizer: Optimizer) -> None:
        """_create_site() reads the checkpoint, and the job decides whether it is used."""

    def note_end_of_script(self, has_failed: bool) -> None:
        """The other sites must not wait for this process's end."""
        self._first_pass.end()
        if self._site is not None:
            self._site.close()
            if not has_failed:
                self._site.warn_if_unfinished()

    def check_method_takes_effect(self) -> None:
        if not self._context.claims.every() and site_size() > 1:
            raise Error("--sites: a site of several ranks needs DDP: wrap the model in it")

    def _report_orphans(self, names: list[str], step: int) -> None:
        text = "learns without an optimizer, so the sites drift apart: use a torch.optim.Optimizer"
        self._context.findings.report(Rule.UNDER_METHOD, step, names, text)

    # ---- the parameters ----

    def _shared_ids(self, optimizer: Optimizer) -> ParameterIds:
        parameters = optimized(optimizer)
        if any(map(is_sharded, parameters)):
            raise Error("--sites: a site cannot shard its model with FSDP2: use DDP")
        site = self._site
        learning = {id(p) for p in parameters if p.requires_grad or (site and site.replica.has(p))}
        claims = self._context.claims.every()
        if not claims and site_size() == 1:  # A single rank needs no DDP.
            return frozenset(learning)
        shared: set[int] = set()
        for claim in claims:
            shared |= claim.parameters.keys() & map(id, parameters)
            shared |= claim.frozen.keys() & learning
        return frozenset(shared)

    def _whole_model(self, first: Optimizer) -> Replica:
        claims = self._context.claims.every()
        ids: set[int] = set().union(*map(self._shared_ids, self._optimizers))
        candidates = [claim.module for claim in claims] or self._first_pass.modules
        modules = [each for each in candidates if not ids.isdisjoint(map(id, each.parameters()))]
        model = modules[0] if len(modules) == 1 else ModuleList(modules)
        for claim in claims:
            ids.update(key for key, p in claim.parameters.items() if not p.requires_grad)
        groups = [{"params": [*model.parameters(), *optimized(first)]}]
        all_optimizers: Any = types.SimpleNamespace(param_groups=groups)
        return Replica(model, all_optimizers, clip=None, shared=ids)

    def _create_site(self, first: Optimizer) -> Site:
        replica = self._whole_model(first)
        replica.check(self.spec)
        optimizers = [first, *(each for each in self._optimizers if each is not first)]
        states = [Progress.of(entry).outer for entry in self._loaded.values()]
        progress = Progress.of(self._loaded.get(first))
        progress = progress._replace(outer=next(filter(None, states), None))
        for optimizer, entry in self._loaded.items():  # The model may have loaded last.
            restore_own_weights(optimizer, entry)
        self._loaded.clear()
        return Site(self._context, replica, optimizers, self._first_pass, progress)

    def _create(self, optimizer: Optimizer, shared: ParameterIds) -> TakenTraining:
        context = self._context
        site = self._site = self._site or self._create_site(optimizer)
        replica = Replica(site.replica.model, optimizer, clip=None, shared=shared)
        late = [replica.name(p) for p in replica.trained if not site.replica.has(p)]
        if late:
            raise Error(
                f"--sites: {listed(late)}: added or unfrozen after the first step, but the job's "
                "model is fixed: let DDP wrap such a parameter first, with "
                "find_unused_parameters=True, and then freeze it"
            )
        training = SiteTraining(
            context, self._trainings, replica, (context.rank(),), self.nesting, self._check_orphans
        )
        training.site = site
        training.continue_from(site.progress().steps)
        return training
