"""Reads the size of the machine code, and the toolchain, from a program's ELF headers."""

import re
import struct
from dataclasses import dataclass
from pathlib import Path

MAGIC_64_BIT_LITTLE_ENDIAN = b"\x7fELF\x02\x01"
# e_machine, e_shoff, e_shnum and e_shstrndx of Elf64_Ehdr.
FILE_HEADER = struct.Struct("<18xH20xQ12xHH")
# sh_name, sh_flags, sh_offset and sh_size of Elf64_Shdr.
SECTION_HEADER = struct.Struct("<I4xQ8xQQ24x")
SHF_EXECINSTR = 4
ARCHITECTURES = {62: "x86_64", 183: "aarch64"}


@dataclass(frozen=True)
class Program:
    code_bytes: int
    toolchain: str


def read(file: Path) -> Program:
    data = file.read_bytes()
    if not data.startswith(MAGIC_64_BIT_LITTLE_ENDIAN):
        raise ValueError(f"{file} is not a 64-bit little-endian ELF program")
    machine, table_offset, count, names_index = FILE_HEADER.unpack_from(data)
    sections = list(SECTION_HEADER.iter_unpack(data[table_offset : table_offset + count * SECTION_HEADER.size]))
    _, _, names_offset, _ = sections[names_index]
    code_bytes = 0
    compiler = "an unknown compiler"
    for name, flags, offset, size in sections:
        if flags & SHF_EXECINSTR:
            code_bytes += size
        is_comment = data.startswith(b".comment\0", names_offset + name)
        if is_comment and (version := re.search(rb"rustc version ([\w.-]+)", data[offset : offset + size])):
            compiler = f"rustc {version[1].decode()}"
    return Program(code_bytes, f"{compiler} on {ARCHITECTURES.get(machine, f'machine {machine}')}")
