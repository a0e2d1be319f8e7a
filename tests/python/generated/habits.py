"""The habits of training scripts, and the combinations that make no sense."""

# The probability with which a script draws each habit. script.template has their code.
HABITS = {
    # the model
    "own_seed": 0.3,
    "batch_norm": 0.2,
    "random_buffer": 0.08,
    "dropout": 0.2,
    "tied": 0.12,
    "unused": 0.1,
    "sometimes_unused": 0.08,
    "recomputation": 0.06,
    "second_model": 0.07,
    "teacher": 0.06,
    "outside_parameter": 0.015,
    "local_head": 0.015,
    "eval_mode": 0.05,
    # freezing
    "frozen": 0.1,
    "freeze_later": 0.04,
    "unfreeze": 0.05,
    "unfreeze_and_wrap_again": 0.04,
    "unfreeze_unknown_to_ddp": 0.03,
    "add_param_group": 0.05,
    # copies
    "train_deep_copy": 0.05,
    "train_unpickled": 0.04,
    "copied_second_model": 0.03,
    "keep_best_copy": 0.07,
    "save_whole_model": 0.05,
    "reload_weights": 0.06,
    "moving_average": 0.1,
    "averaged_model": 0.06,
    "reset_weights": 0.03,
    "prune_and_save": 0.06,
    "reload_final_model": 0.08,
    # the optimizer, which is otherwise SGD with momentum
    "adamw": 0.45,
    "master_weights": 0.08,
    "master_copies": 0.015,
    "sam": 0.025,
    "lbfgs": 0.025,
    "param_groups": 0.25,
    "two_optimizers": 0.07,
    "replace_optimizer": 0.04,
    # the step
    "loss_scaling": 0.2,
    "clipping": 0.3,
    "accumulation": 0.12,
    "accumulation_no_sync": 0.12,
    "closure": 0.08,
    "mean_loss": 0.3,
    "clamping": 0.05,
    "zero_in_place": 0.15,
    "zero_by_model": 0.1,
    "zero_after_step": 0.25,
    "own_allreduce": 0.04,
    "skip_on_one_worker": 0.04,
    # the learning rate
    "step_scheduler": 0.2,
    "epoch_scheduler": 0.1,
    "manual_rate": 0.15,
    "plateau_of_mean_loss": 0.05,
    "plateau_of_own_loss": 0.02,
    # DDP
    "small_buckets": 0.2,
    "bucket_views": 0.12,
    "communication_hook": 0.3,
    "method_with_ddp": 0.25,
    "replicas_of_two": 0.12,
    "bypass_ddp": 0.04,
    # around the loop
    "validation": 0.2,
    "validation_on_rank_0": 0.1,
    "resume": 0.18,
    "resume_from_rank_0": 0.07,
    "no_final_average": 0.12,
    "shared_model": 0.25,
    "common_model": 0.1,
}

UNFREEZING = {"unfreeze", "unfreeze_and_wrap_again", "unfreeze_unknown_to_ddp", "add_param_group"}
CLOSURES = {"closure", "sam", "lbfgs"}
PLATEAUS = {"plateau_of_mean_loss", "plateau_of_own_loss"}
RESUMES = {"resume", "resume_from_rank_0"}
OUTSIDE_DDP = {"outside_parameter", "local_head"}
# These conflict with many others, and are dropped in their favour.
YIELDING = {"own_allreduce", "skip_on_one_worker", "reset_weights", "bypass_ddp", "shared_model"}

# A script has at most one habit of each set.
_ALTERNATIVES = [
    {"frozen", "freeze_later", *UNFREEZING},
    {"adamw", "master_weights", "master_copies", "sam", "lbfgs"},
    {"step_scheduler", "epoch_scheduler", "manual_rate", *PLATEAUS},
    {"accumulation", "accumulation_no_sync"},
    {"second_model", "copied_second_model"},
    {"moving_average", "averaged_model"},
    {"validation", "validation_on_rank_0"},
    CLOSURES,
    RESUMES,
]

_CONFLICTS = [
    # GradScaler rejects closures and float16 gradients.
    ("loss_scaling", {*CLOSURES, "master_weights", "master_copies"}),
    # LBFGS rejects several groups, and needs the true gradient of a fixed function.
    ("lbfgs", {"param_groups", "add_param_group", "clipping", "dropout"}),
    # A closure belongs to one optimizer, and clears the gradients itself.
    ("two_optimizers", CLOSURES),
    ("zero_after_step", CLOSURES),
    # DDP cannot copy or pickle the process group of a hook.
    ("communication_hook", {"averaged_model", "keep_best_copy", "save_whole_model"}),
    # ReduceLROnPlateau of torch 1.13 fails on a new group.
    ("add_param_group", PLATEAUS),
    # The script makes its master copies once, of the parameters that it trains at the start.
    ("master_copies", {*UNFREEZING, *RESUMES}),
    # Rank 0's file lacks what the script itself keeps apart on each rank.
    ("resume_from_rank_0", {*OUTSIDE_DDP, "plateau_of_own_loss"}),
    # Dividing the gradients by hand needs all of them, on all workers.
    ("own_allreduce", {"sometimes_unused", "loss_scaling"}),
    ("skip_on_one_worker", {*CLOSURES, "loss_scaling"}),
    # These would put their own values back, or differ between the ranks.
    ("reset_weights", {"master_weights", "master_copies", "lbfgs"}),
    # Without DDP's mean, the ranks would disagree on an overflow, a line search or a checkpoint.
    ("bypass_ddp", {"loss_scaling", "lbfgs", *RESUMES}),
    # The oracle does not know the shared model, so the training must not depend on it.
    ("shared_model", {*PLATEAUS, *RESUMES, "reload_weights", "averaged_model"}),
]

_NEED_DDP = {
    "accumulation_no_sync",
    "small_buckets",
    "bucket_views",
    "unfreeze_and_wrap_again",
    "bypass_ddp",
}


def _unavailable(case):
    """Return the habits for which the case's route or method has no place."""
    habits = set()
    if not case.has_ddp:
        habits |= _NEED_DDP
    if case.route != "backend":
        habits.add("communication_hook")
    if case.route != "method":
        habits.add("method_with_ddp")
    if case.route in ("backend", "sites"):
        habits.add("no_final_average")
    if case.route == "sites":
        habits.add("resume_from_rank_0")  # Sites share no files.
    if case.route == "method" or case.method == "synchronous" or case.replicas > 2:
        habits.add("replicas_of_two")
    if case.route not in ("launch", "simulate") or case.method != "diloco":
        habits.add("shared_model")
    if case.route not in ("launch", "method") or not case.has_local_models:
        habits.add("skip_on_one_worker")
    if case.route == "sites":
        habits.add("common_model")
    if case.is_ddp_alone or case.replica_size > 1 or case.has_error_feedback:
        habits |= {"bypass_ddp", "own_allreduce"}
    return habits


def make_sense(case):
    if any(len(case.habits & choices) > 1 for choices in _ALTERNATIVES):
        return False
    if any(case.has(habit) and case.has(*others) for habit, others in _CONFLICTS):
        return False
    return not case.has(*_unavailable(case))
