"""chorale.torch.common_model(), and the limits of recognising an evaluation or a save."""

import copy
import unittest

import numpy
import torch
from torch import nn
from torch.nn.parallel import DistributedDataParallel as DDP
from torch.optim.swa_utils import AveragedModel

from chorale import Error
from chorale.torch import common_model
from tests.python.generated.messages import warnings
from tests.python.launchers import launched, simulated
from tests.python.support import init
from tests.python.test_method import assert_close, network, values
from tests.python.test_saving import DILOCO, RULE, by_oracle, flat, steps, wrap
from tests.python.test_takeover import STEPS, loss_of, needs_fsdp2


def after_five_steps(action, create=lambda: DDP(network()), last=STEPS):
    """Return a script, whose result is that of action(model, optimizer), and the last weights."""

    def work(rank, size):
        init("gloo")
        model = create()
        optimizer = RULE(model.parameters())
        steps(model, optimizer, 0, 5)
        result = action(model, optimizer)
        steps(model, optimizer, 5, last)
        return result, flat(model.parameters())

    return work


def own_average_and_shared(model, _):
    seen = [flat(model.parameters())]
    for shared in False, True:
        with common_model(model, shared=shared), torch.no_grad():
            loss_of(model.eval(), 0, 0)
            state = model.train().state_dict()
        seen.append(flat(state.values()))
    return seen


class ExplicitCall(unittest.TestCase):
    def check(self, run, groups):
        models, anchors = by_oracle(groups)
        mean = numpy.mean([own for (own, _, _), _ in run.results], 0)
        for (rank, *_), model in zip(groups, models):
            (_, average, shared), last = run.results[rank]
            assert_close([average, shared, last], [mean, anchors[4], model], 1e-5)

    def test_both_models_are_right_and_leave_the_training_alone(self):
        work = after_five_steps(own_average_and_shared)
        for start in launched, simulated:
            self.check(start(3, work, DILOCO), [(0,), (1,), (2,)])
        self.check(launched(4, work, DILOCO, "--replica=2", "--shared-model"), [(0, 1), (2, 3)])

    @needs_fsdp2
    def test_fsdp2(self):
        work = after_five_steps(own_average_and_shared, lambda: wrap(network(), 2))
        self.check(launched(4, work, DILOCO), [(0, 1), (2, 3)])

    def test_buffers_are_averaged_and_restored(self):
        def action(model, _):
            model.module.register_buffer(
                "mean", torch.tensor([3.0 ** torch.distributed.get_rank()])
            )
            with common_model(model):
                state = model.module.state_dict()
            return state["mean"].item(), model.module.mean.item()

        seen = [each for each, _ in launched(3, after_five_steps(action), "gossip").results]
        assert_close(seen, [(13 / 3, 1), (13 / 3, 3), (13 / 3, 9)], 1e-6)

    def test_a_checkpoint_from_within_the_block_resumes_exactly(self):
        def action(model, optimizer):
            with common_model(model):
                saved = copy.deepcopy([model.state_dict(), optimizer.state_dict()])
            model = DDP(network())
            optimizer = RULE(model.parameters())
            model.load_state_dict(saved[0])
            optimizer.load_state_dict(saved[1])
            steps(model, optimizer, 5, STEPS)
            return values(model)

        for resumed, whole in launched(3, after_five_steps(action), DILOCO).results:
            self.assertEqual(resumed, whole)

    def test_misuse_is_rejected(self):
        def action(model, optimizer):
            with self.assertRaisesRegex(Error, "no shared model"), common_model(model, shared=True):
                pass
            with common_model(model):
                optimizer.step()

        run = launched(2, after_five_steps(action), "gossip", code=1)
        self.assertIn("step: the script is within common_model()", run.output)


class BestEffort(unittest.TestCase):
    def test_a_model_that_trains_in_eval_mode_is_evaluated_as_the_average(self):
        def action(model, _):
            return values(model), values(model.module.eval())

        run = launched(3, after_five_steps(action, lambda: DDP(network().eval())), DILOCO)
        own, seen = zip(*(found for found, _ in run.results))
        assert_close(seen, [numpy.mean(own, 0)] * 3, 1e-6)
        assert_close([last for _, last in run.results], by_oracle([(0,), (1,), (2,)])[0], 1e-5)

    def test_a_backup_changes_the_training_only_if_it_is_taken_in_eval_mode(self):
        def swap(backs_up_first):
            def action(model, _):
                if not backs_up_first:
                    model.eval()
                backup = [p.detach().clone() for p in model.parameters()]
                for parameter in model.eval().parameters():
                    parameter.data.mul_(0.5)
                for parameter, kept in zip(model.train().parameters(), backup):
                    parameter.data.copy_(kept)

            return launched(2, after_five_steps(action), DILOCO, "--shared-model")

        plain = launched(2, after_five_steps(lambda *_: None), DILOCO)
        right = swap(backs_up_first=True)
        self.assertEqual(right.results, plain.results)
        self.assertEqual(warnings(right.output), [])
        wrong = swap(backs_up_first=False)
        self.assertNotEqual(wrong.results, plain.results)
        self.assertRegex(wrong.output, "changes its weights")

    def test_one_changed_element_of_any_tensor_is_saved(self):
        def create():
            return DDP(nn.Sequential(nn.Linear(5, 500), nn.Tanh(), nn.Linear(500, 1)))

        def action(model, _):
            saved = []
            for name, parameter in model.named_parameters():
                index = parameter.numel() // 3
                parameter.data.view(-1)[index] = 0
                saved.append(model.state_dict()[name].view(-1)[index].item())
            return saved

        run = launched(3, after_five_steps(action, create, last=5), DILOCO, "--shared-model")
        self.assertEqual([saved for saved, _ in run.results], [[0] * 4] * 3)

    def test_copies_of_common_weights_that_the_script_has_clamped_get_no_warning(self):
        def work(rank, size):
            init("gloo")
            model = DDP(network())
            optimizer = RULE(model.parameters())
            copies = []
            for first, last in (0, 4), (4, STEPS):
                steps(model, optimizer, first, last)
                for parameter in model.parameters():
                    parameter.data.clamp_(-0.1, 0.1)
                copies.append(copy.deepcopy(model.module))
            for each in copies:
                each.eval()

        run = launched(3, work, "local:period=4", f"--steps={STEPS}")
        self.assertEqual(warnings(run.output), [])

    def test_copies_of_common_weights_get_no_warning(self):
        def work(rank, size):
            init("gloo")
            model = DDP(network())
            optimizer = RULE(model.parameters())
            average = AveragedModel(model.module)
            states = []
            for first, last in (0, 3), (3, 6), (6, STEPS):
                steps(model, optimizer, first, last)
                average.update_parameters(model.module)
                states.append(copy.deepcopy(model.module.state_dict()))
            average.eval()
            tested = network()
            for state in states:
                tested.load_state_dict(state)
                tested.eval()

        for options in [], ["--shared-model"]:
            run = launched(3, work, DILOCO, f"--steps={STEPS}", *options)
            self.assertEqual(warnings(run.output), [])
