"""Checks that translate.py stops the test at anything that it does not know."""

import unittest

from tests.nn.cuda.ptx import translate


def c_source(statement):
    registers = ".reg .b32 %r<3>; .reg .b64 %rd<2>; .reg .pred %p<3>;"
    ptx = (
        ".version 9.0\n.target sm_80\n.entry k(\n.param .u64 k_param_0\n)\n"
        f"{{\n{registers}\n{statement};\nret;\n}}\n"
    )
    return translate.c_source(b"\x7fELF\0" + ptx.encode() + b"\0")


class Refusals(unittest.TestCase):
    def test_a_known_instruction_is_translated(self):
        self.assertIn('ptx_add("k"', c_source("add.s32 %r1, %r2, 1"))

    def test_the_unknown_is_named(self):
        for statement, named in {
            "fns.b32 %r1, %r2, 0, 1": "instruction fns.b32",
            "add.sat.s32 %r1, %r2, 1": "instruction add.sat.s32",
            "add.rz.f32 %f1, %f2, %f3": "instruction add.rz.f32",
            "div.approx.f32 %f1, %f2, %f3": "instruction div.approx.f32",
            "{ cvt.rz.f16.f32 %rs1, %f1;}\nret": "instruction cvt.rz.f16.f32",
            "@%p1 ld.const.u32 %r1, [%rd1]": "instruction ld.const.u32",
            "bar.sync 1, 64": "instruction bar.sync",
            "mov.u32 %r1, %laneid": "operand %laneid",
            "mov.u64 %rd1, table": "operand table",
            "setp.lt.s32 %p1|%p2, %r1, %r2": "operand %p1|%p2",
            ".shared .b8 tile[64]": "directive .shared",
        }.items():
            with self.subTest(statement):
                self.assertIn(f'ptx_fault("translate.py", "unknown {named}', c_source(statement))
                self.assertNotIn("ptx_add", c_source(statement))

    def test_an_object_without_ptx_is_refused(self):
        self.assertIn("no uncompressed PTX", translate.c_source(b"\x7fELF"))
