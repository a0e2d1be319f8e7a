#!/usr/bin/env python3
"""Translates the PTX in an object of nvcc into C, one statement per instruction. ptx.h describes
the result.

    translate.py OBJECT OUTPUT

An instruction, modifier, operand or directive that is not listed here is never guessed. The output
then stops the test at its start and names it. The build still succeeds, so that another nvcc does
not block the other tests. The semantics are those of NVIDIA's "Parallel Thread Execution ISA",
chapter "Instruction Set".
"""

from __future__ import annotations

import json
import re
import sys
from pathlib import Path

INT = "[bsu](?:16|32|64)"
FLOAT = "f(?:32|64)"
RN = r"(?:\.rn)?"  # Without .rn, ptxas may fuse a product with a sum. Here they stay apart.
COMPARISONS = {"eq": "==", "ne": "!=", "lt": "<", "le": "<=", "gt": ">", "ge": ">="}
SPECIAL_REGISTERS = ("tid", "ctaid", "ntid", "nctaid")  # in the order of ptx_thread.index

# Opcodes and the C expressions of their results. {0} is the first source with the opcode's type,
# and {bits[0]} is its whole register. Integers are computed as unsigned 64-bit numbers, so that
# they wrap around.
EXPRESSIONS = {
    rf"mov\.(?:{INT}|{FLOAT}|pred)|cvta\.(?:to\.)?(?:global|local)\.u64": "{bits[0]}",
    r"cvta\.shared\.u64": "(reg)thread->shared + {bits[0]}",
    r"cvta\.to\.shared\.u64": "{bits[0]} - (reg)thread->shared",
    rf"selp\.(?:{INT}|{FLOAT})": "{bits[2]} ? {bits[0]} : {bits[1]}",
    rf"add\.{INT}": "{bits[0]} + {bits[1]}",
    rf"sub\.{INT}": "{bits[0]} - {bits[1]}",
    rf"neg\.{INT}": "-{bits[0]}",
    rf"mul\.lo\.{INT}|mul\.wide\.[su](?:16|32)": "(reg){0} * (reg){1}",
    r"mul\.hi\.[su]32": "(reg){0} * (reg){1} >> 32",
    r"abs\.s32": "{0} < 0 ? -{bits[0]} : {bits[0]}",
    rf"mad\.lo\.{INT}": "{bits[0]} * {bits[1]} + {bits[2]}",
    rf"div\.{INT}|div\.rn\.{FLOAT}": "{0} / {1}",
    rf"rem\.{INT}": "{0} % {1}",
    rf"min\.{INT}": "{0} < {1} ? {0} : {1}",
    rf"max\.{INT}": "{0} > {1} ? {0} : {1}",
    rf"and\.(?:{INT}|pred)": "{0} & {1}",
    rf"or\.(?:{INT}|pred)": "{0} | {1}",
    rf"xor\.(?:{INT}|pred)": "{0} ^ {1}",
    rf"not\.{INT}": "~{0}",
    r"not\.pred": "!{0}",
    rf"shl\.{INT}": "(uint32_t){bits[1]} > 63 ? 0 : {bits[0]} << (uint32_t){bits[1]}",
    r"shr\.[bu](?:16|32|64)": "(uint32_t){bits[1]} > 63 ? 0 : (reg){0} >> (uint32_t){bits[1]}",
    r"shr\.s(?:16|32|64)": "(int64_t){0} >> ((uint32_t){bits[1]} > 63 ? 63 : (uint32_t){bits[1]})",
    r"bfi\.b(?:32|64)": "ptx_insert({0}, {1}, {2}, {3})",
    r"popc\.b32": "__builtin_popcount({0})",
    r"clz\.b32": "__builtin_clzg({0}, 32)",
    r"bfind\.shiftamt\.u32": "__builtin_clzg({0}, -1)",
    r"brev\.b32": "ptx_reverse({0})",
    r"prmt\.b32": "ptx_permute({0}, {1}, {2})",
    rf"add{RN}\.{FLOAT}": "{0} + {1}",
    rf"sub{RN}\.{FLOAT}": "{0} - {1}",
    rf"mul{RN}\.{FLOAT}": "{0} * {1}",
    rf"rcp\.rn\.{FLOAT}": "1 / {0}",
    rf"sqrt\.rn\.{FLOAT}": "sqrt({0})",  # For f32, the second rounding cannot change a square root.
    r"fma\.rn\.f32": "fmaf({0}, {1}, {2})",
    r"fma\.rn\.f64": "fma({0}, {1}, {2})",
    r"fma\.rm\.f32": "ptx_fma_down({0}, {1}, {2})",
    r"ex2\.approx\.ftz\.f32": "ptx_exp2({0})",
    rf"max\.{FLOAT}": "ptx_max({0}, {1})",
    rf"min\.{FLOAT}": "-ptx_max(-{0}, -{1})",
    r"abs\.f32": "{bits[0]} & INT32_MAX",
    r"abs\.f64": "{bits[0]} & INT64_MAX",
    r"neg\.f32": "{bits[0]} ^ 0x80000000",
    rf"cvt\.{INT}\.{INT}|cvt\.rn\.{FLOAT}\.{INT}": "{0}",
    r"cvt\.(?:f64\.f32|f32\.f16|rn\.f32\.f64|rn\.b?f16\.f32)": "{0}",
    r"cvt\.rn\.bf16x2\.f32": "ptx_to_bf16({0}) << 16 | ptx_to_bf16({1})",
    r"cvt\.rn\.f16x2\.f32": "ptx_to_f16({0}) << 16 | ptx_to_f16({1})",
    r"cvt\.rmi\.f32\.f32": "floorf({0})",
    r"cvt\.rpi\.f32\.f32": "ceilf({0})",
    r"cvt\.rzi\.s32\.f32": "(int32_t)ptx_clamp({0}, INT32_MIN, INT32_MAX)",
    r"cvt\.rzi\.u32\.f64": "ptx_clamp({0}, 0, UINT32_MAX)",
    r"cvt\.rzi\.u64\.f64": "{0} >= 0x1p64 ? UINT64_MAX : (reg)ptx_clamp({0}, 0, 0x1p64)",
    rf"cvt\.{INT}\.s8": "{0}",
    r"cvt\.sat\.f32\.f32": "{0} > 0 ? fminf({0}, 1) : 0",
    rf"setp\.nan\.{FLOAT}": "isunordered({0}, {1})",
    rf"setp\.num\.{FLOAT}": "!isunordered({0}, {1})",
    **{rf"setp\.{name}\.{INT}": f"{{0}} {sign} {{1}}" for name, sign in COMPARISONS.items()},
    **{
        rf"setp\.{name}\.{FLOAT}": f"!isunordered({{0}}, {{1}}) && {{0}} {sign} {{1}}"
        for name, sign in COMPARISONS.items()
    },
    **{
        rf"setp\.{name}u\.{FLOAT}": f"isunordered({{0}}, {{1}}) || {{0}} {sign} {{1}}"
        for name, sign in COMPARISONS.items()
    },
}
ATOMICS = {
    "or.b32": "__sync_fetch_and_or",
    "add.u32": "__sync_fetch_and_add",
    "inc.u32": "ptx_increment",
}
# These instructions exchange values within a warp. The functions also get the thread and a number.
SHUFFLES = {"shfl.sync.bfly.b32": "ptx_butterfly", "shfl.sync.idx.b32": "ptx_read_lane"}
REDUCTIONS = {"redux.sync.add.s32": "ptx_warp_sum", "redux.sync.max.s32": "ptx_warp_max"}
# All other f32 results replace a NaN with the GPU's only one.
KEEP_BITS = (
    "mov",
    "selp",
    "abs",
    "neg",
)


class UnknownError(Exception):
    """The PTX holds something that this translator does not know."""


def integer_type(kind: str) -> str:
    return f"{'int' if kind[0] == 's' else 'uint'}{kind[1:]}_t"


def typed(bits: str, kind: str) -> str:
    if kind == "pred":
        return f"({bits} != 0)"
    return f"ptx_from_{kind}({bits})" if kind[0] == "f" else f"({integer_type(kind)}){bits}"


def result_type(opcode: str) -> str:
    name, *modifiers, kind = opcode.split(".")
    if name == "setp":
        return "pred"
    if name == "cvt":
        return "b32" if modifiers[-1].endswith("x2") else modifiers[-1]
    if "wide" in modifiers:
        return f"{kind[0]}{2 * int(kind[1:])}"
    return kind.replace("f", "b") if name in KEEP_BITS else kind


def members(operand: str) -> list[str]:
    return re.findall(r"[^{},\s]+", operand)


class Function:
    """Translates one .entry or .func."""

    def __init__(self, parameters: list[str], shared: list[str]) -> None:
        self.symbols = {name: f"(reg)arguments[{k}]" for k, name in enumerate(parameters)}
        self.symbols["func_retval0"] = "(reg)result"
        # Addresses in shared memory are offsets.
        self.symbols.update(dict.fromkeys(shared, "(reg)0"))
        self.declared: set[str] = set()  # names of registers, without their numbers
        self.registers: set[str] = set()
        self.arrays: dict[str, int] = {}  # local memory and the parameters of calls, in bytes

    def bits(self, operand: str) -> str:
        if operand in self.symbols:
            return self.symbols[operand]
        if operand.rstrip("0123456789") in self.declared:
            self.registers.add(name := f"r_{operand[1:]}")
            return name
        if special := re.fullmatch(rf"%({'|'.join(SPECIAL_REGISTERS)})\.([xyz])", operand):
            register, axis = SPECIAL_REGISTERS.index(special[1]), "xyz".index(special[2])
            return f"(reg)thread->index[{register}][{axis}]"
        if re.fullmatch(r"0[fd][0-9A-Fa-f]+", operand):
            return f"(reg)0x{operand[2:]}U"
        if re.fullmatch(r"-?(?:0|[1-9]\d*|0x[0-9A-Fa-f]+)U?", operand):
            return f"(reg){int(operand.rstrip('U'), 0) % 2**64}U"
        raise UnknownError(f"operand {operand}")

    def assign(self, register: str, kind: str, value: str) -> str:
        is_float = kind[0] == "f" or kind == "bf16"
        value = f"ptx_to_{kind}({value})" if is_float else typed(f"({value})", kind)
        return f"{self.bits(register)} = {value};"

    def address(self, operand: str, space: str, size: int) -> str:
        base, _, offset = operand.strip("[]").partition("+")
        address = f"{self.bits(base)} + {self.bits(offset or '0')}"
        return (
            f"ptx_shared(thread, {address}, {size})"
            if space == "shared"
            else f"ptx_global({address}, {size})"
        )

    def transfer(self, opcode: str, operands: list[str]) -> str:
        name, *modifiers, kind = opcode.split(".")
        space = "shared" if "shared" in modifiers else "global"
        values, place = operands if name == "ld" else operands[::-1]
        registers = [self.bits(member) for member in members(values)]
        moves = [
            f"{register} = at[{k}];" if name == "ld" else f"at[{k}] = {register};"
            for k, register in enumerate(registers)
        ]
        address = self.address(place, space, len(registers) * int(kind[1:]) // 8)
        return f"{{ {integer_type(kind)} *at = {address}; {' '.join(moves)} }}"

    def halves(self, kind: str, to: list[str], sources: list[str]) -> str:
        """Translate a mov that splits a register into two, or joins two."""
        half = int(kind[1:]) // 2
        bits = [self.bits(source) for source in sources]
        if len(to) == 2:
            return self.assign(to[0], f"b{half}", bits[0]) + self.assign(
                to[1], f"b{half}", f"{bits[0]} >> {half}"
            )
        return self.assign(to[0], kind, f"{typed(bits[0], f'b{half}')} | {bits[1]} << {half}")

    def instruction(self, opcode: str, operands: list[str], number: int) -> str:
        kind = opcode.split(".")[-1]
        if opcode == "ret":
            return "return;"
        if opcode in ("bra", "bra.uni"):
            return f"goto {operands[0].lstrip('$')};"
        if opcode == "membar.gl":  # Blocks run one after another.
            return ""
        opcode = opcode.replace("ld.volatile.", "ld.")
        if opcode == "bar.sync" and operands == ["0"]:
            return f"ptx_barrier(thread, {number});"
        if re.fullmatch(
            rf"(?:ld|st)(?:\.(?:global|shared|local|param))?(?:\.v[24])?\.(?:{INT}|[bsu]8|{FLOAT})",
            opcode,
        ):
            return self.transfer(opcode, operands)
        if (atomic := re.fullmatch(r"atom\.(global|shared)\.(.*)", opcode)) and atomic[
            2
        ] in ATOMICS:
            address = self.address(operands[1], atomic[1], 4)
            call = f"{ATOMICS[atomic[2]]}((uint32_t *){address}, {self.bits(operands[2])})"
            return self.assign(operands[0], kind, call)
        if function := SHUFFLES.get(opcode) or REDUCTIONS.get(opcode):
            result, _, valid = operands[0].partition("|")
            call = f"{function}(thread, {', '.join(map(self.bits, operands[1:]))}, {number})"
            return self.assign(result, kind, call) + (valid and self.assign(valid, "pred", "1"))
        if opcode in ("mov.b32", "mov.b64") and len(members(",".join(operands))) == 3:
            return self.halves(kind, members(operands[0]), members(operands[1]))
        for pattern, template in EXPRESSIONS.items():
            if re.fullmatch(pattern, opcode):
                bits = [self.bits(operand) for operand in operands[1:]]
                value = template.format(*(typed(source, kind) for source in bits), bits=bits)
                return self.assign(operands[0], result_type(opcode), value)
        raise UnknownError(f"instruction {opcode}")

    def statement(self, text: str, number: int) -> str:
        if text.endswith(":"):
            return f"{text.lstrip('$')};"
        if declaration := re.fullmatch(r"\.reg\s+\.\w+\s+(%?[a-zA-Z_]+)(?:<\d+>)?", text):
            self.declared.add(declaration[1])
        local = re.fullmatch(r"\.local \.align (?:[1248]|16) \.b8\s+(\w+)\[(\d+)\]", text)
        if array := local or re.fullmatch(r"\.param \.b(?:32|64) (\w+)", text):
            self.arrays[array[1]] = int(local[2]) if local else 8
            self.symbols[array[1]] = f"(reg){array[1]}"
        if declaration or array or text.startswith(".pragma"):
            return ""
        if call := re.fullmatch(r"call\.uni \((\w+)\),\s*(\w+),\s*\(([^)]*)\)", text):
            return f"{call[2]}(thread, (void *[]){{{call[3]}}}, {call[1]});"
        parts = re.fullmatch(r"(?:@(!?)(%\w+)\s+)?([a-z]\S*)\s*(.*)", text, re.DOTALL)
        if parts is None:
            raise UnknownError(f"directive {text}")
        negation, guard, opcode, rest = parts.groups()
        code = self.instruction(opcode, re.findall(r"\{[^}]*\}|[^,\s]+", rest), number)
        return f"if ({negation}{self.bits(guard)}) {{ {code} }}" if guard else code

    def function(self, name: str, body: str) -> str:
        texts = [text.lstrip("{} \t\n").rstrip() for text in body.replace(":\n", ":;").split(";")]
        statements = [self.statement(text, number) for number, text in enumerate(texts) if text]
        registers = [f"reg {register};" for register in sorted(self.registers)]
        arrays = [f"alignas(16) char {array}[{size}];" for array, size in self.arrays.items()]
        head = (
            f"static void {name}(const struct ptx_thread *thread, void **arguments, void *result)"
        )
        return "\n".join([head, "{", *registers, *arrays, *statements, "}"])


def translate(ptx: str) -> tuple[list[str], list[str]]:
    """Return the C functions of a module's kernels, and the calls that announce them."""
    ptx = re.sub(r"//.*|^\s*\.loc\s.*", "", ptx, flags=re.MULTILINE)
    shared = re.findall(r"\.extern \.shared \.align \d+ \.b8 (\w+)\[\]", ptx)
    functions, calls = [], []
    _, *parts = re.split(r"(\.entry|\.func\s+\(\.param \.b32 func_retval0\))\s+", ptx)
    for k, (kind, entry) in enumerate(zip(parts[::2], parts[1::2])):
        name, _, rest = entry.partition("(")
        head, _, body = rest.partition("{")
        # The body ends at the first brace that closes more than it has opened.
        depth = 1
        for brace in re.finditer("[{}]", body):
            depth += 1 if brace[0] == "{" else -1
            if depth == 0:
                body = body[: brace.start()]
                break
        bound = re.search(r"\.maxntid (\d+)", head)
        function = Function(re.findall(r"\w+_param_\d+", head), shared)
        functions.append(function.function(f"kernel_{k}" if kind == ".entry" else name, body))
        if kind == ".entry":
            calls.append(f'ptx_add("{name}", kernel_{k}, {bound[1] if bound else 1024});')
    return functions, calls


def c_source(contents: bytes) -> str:
    """Translate the last PTX module in an object, which has one for each virtual architecture."""
    modules = re.findall(rb"\.version \d+\.\d+\s+\.target [^\0]*", contents)
    try:
        if not modules:
            raise UnknownError("object layout: it holds no uncompressed PTX")
        functions, calls = translate(modules[-1].decode())
    except UnknownError as error:
        functions, calls = [], [f'ptx_fault("translate.py", {json.dumps(f"unknown {error}")});']
    # This function runs before nvcc's constructors.
    start = "__attribute__((constructor(101))) static void announce(void)"
    return "\n".join(
        [
            "#include <math.h>",
            '#include "tests/nn/cuda/ptx/ptx.h"',
            *functions,
            start,
            "{",
            *calls,
            "}",
            "",
        ]
    )


if __name__ == "__main__":
    Path(sys.argv[2]).write_text(c_source(Path(sys.argv[1]).read_bytes()))
