#!/usr/bin/env python3
"""Golden files for tests/nn/test_downloads.c and tests/fuzz_data.c, from Pillow and SciPy.

    python3 tests/nn/golden_downloads.py

writes tests/nn/golden/downloads/:
    NAME.png, NAME.webp   small images of a pattern, in each colour type
    NAME.*.rgb            that image after Pillow's
                          convert("RGB").crop((2, 1, 13, 10)).resize((6, 6), BILINEAR)
    meta*.mat             the class table of ImageNet's development kit, with three classes and
                          one inner node
"""

import os
import struct
import zlib

import numpy
import scipy.io
from PIL import Image

FOLDER = os.path.join(os.path.dirname(os.path.abspath(__file__)), "golden", "downloads")
SYNSETS = [(1, "n02119789"), (2, "n01440764"), (3, "n01443537"), (1001, "n00001740")]
WIDTH, HEIGHT = 15, 11


def path(name):
    return os.path.join(FOLDER, name)


def write(name, data):
    with open(path(name), "wb") as file:
        file.write(data)


def pattern():
    y, x = numpy.mgrid[0:HEIGHT, 0:WIDTH]
    return numpy.stack([17 * x, 255 * ((x // 3 + y // 2) % 2), 23 * y, 40 + 14 * x], axis=2).astype(
        numpy.uint8
    )


def interlaced_16_bits():
    """Pillow writes neither interlaced nor 16-bit colour files. The gAMA chunk must be ignored."""

    def chunk(kind, data):
        return (
            struct.pack(">I", len(data)) + kind + data + struct.pack(">I", zlib.crc32(kind + data))
        )

    pixels = (pattern()[:, :, :3].astype(numpy.uint16) * 256 + 200).astype(">u2")
    passes = [
        (0, 0, 8, 8),
        (4, 0, 8, 8),
        (0, 4, 4, 8),
        (2, 0, 4, 4),
        (0, 2, 2, 4),
        (1, 0, 2, 2),
        (0, 1, 1, 2),
    ]
    rows = b"".join(
        b"\0" + row.tobytes() for x, y, across, down in passes for row in pixels[y::down, x::across]
    )
    return (
        b"\x89PNG\r\n\x1a\n"
        + chunk(b"IHDR", struct.pack(">IIBBBBB", WIDTH, HEIGHT, 16, 2, 0, 0, 1))
        + chunk(b"gAMA", struct.pack(">I", 100000))
        + chunk(b"IDAT", zlib.compress(rows))
        + chunk(b"IEND", b"")
    )


def images():
    rgba = Image.fromarray(pattern())
    rgb = rgba.convert("RGB")
    for name, image in {
        "rgb": rgb,
        "rgba": rgba,
        "grey": rgb.convert("L"),
        "grey-alpha": rgba.convert("LA"),
        "bits": rgb.convert("1"),
    }.items():
        image.save(path(name + ".png"))
    rgb.quantize(12).save(path("palette.png"), transparency=3)
    write("interlaced.png", interlaced_16_bits())
    rgb.save(path("lossy.webp"), quality=80)
    rgb.save(path("lossless.webp"), lossless=True)
    rgba.save(path("alpha.webp"), quality=80)
    for name in os.listdir(FOLDER):
        if name.endswith((".png", ".webp")):
            view = (
                Image.open(path(name))
                .convert("RGB")
                .crop((2, 1, 13, 10))
                .resize((6, 6), Image.BILINEAR)
            )
            write(name + ".rgb", view.tobytes())


def narrow_mat():
    """MATLAB, unlike SciPy, stores whole doubles as narrow integers and characters in 16 bits."""

    def element(kind, data):
        if 0 < len(data) <= 4:
            return struct.pack("<HH", kind, len(data)) + data.ljust(4, b"\0")
        return struct.pack("<II", kind, len(data)) + data + bytes(-len(data) % 8)

    def matrix(kind, shape, contents, name=b""):
        return element(
            14,
            element(6, struct.pack("<II", kind, 0))
            + element(5, struct.pack("<ii", *shape))
            + element(1, name)
            + contents,
        )

    fields = element(5, struct.pack("<i", 17))
    fields += element(
        1, b"".join(name.ljust(17, b"\0") for name in (b"ILSVRC2012_ID", b"WNID", b"children"))
    )
    for number, wnid in SYNSETS:
        fields += matrix(
            6,
            (1, 1),
            element(2, bytes([number])) if number < 256 else element(4, struct.pack("<H", number)),
        )
        fields += matrix(4, (1, 9), element(4, wnid.encode("utf-16-le"))) + element(14, b"")
    packed = zlib.compress(matrix(2, (len(SYNSETS), 1), fields, b"synsets"))
    return (
        b"MATLAB 5.0 MAT-file".ljust(116)
        + bytes(8)
        + b"\0\1IM"
        + struct.pack("<II", 15, len(packed))
        + packed
    )


def mats():
    table = numpy.array(
        [(float(number), wnid, "some words", numpy.zeros((0, 0))) for number, wnid in SYNSETS],
        dtype=[(name, object) for name in ("ILSVRC2012_ID", "WNID", "words", "children")],
    )
    for name, compressed in (("meta.mat", True), ("meta-plain.mat", False)):
        scipy.io.savemat(
            path(name),
            {"before": numpy.arange(3), "synsets": table},
            do_compression=compressed,
            oned_as="column",
        )
    write("meta-narrow.mat", narrow_mat())
    read = scipy.io.loadmat(path("meta-narrow.mat"), squeeze_me=True)["synsets"]
    assert [(int(row[0]), row[1]) for row in read] == SYNSETS


os.makedirs(FOLDER, exist_ok=True)
images()
mats()
