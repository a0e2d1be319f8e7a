/* object_read.c - finds a plug-in's entry and its interface in the dynamic sections of its ELF file (object.h). */
#include <elf.h>
#include <errno.h>
#include <fcntl.h>
#include <stdcountof.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "comm/plugins/object.h"

static const struct {
    const char *prefix;
    size_t bytes;
} kinds[] = {
    [PLUGIN_ALGORITHM] = {"algorithm_", sizeof(struct algorithm)},
    [PLUGIN_METHOD] = {"method_", sizeof(struct method)},
    [PLUGIN_CODEC] = {"codec_", sizeof(struct codec)},
};

struct image {
    const char *bytes;
    size_t length;
    const Elf64_Shdr *sections;
    size_t count;
    /* What has been found. The strings lie in `bytes`. */
    const char *interface; /* the soname of the module that it needs, or NULL */
    int entries;
    bool has_other_size;
};

static bool holds(const struct image *image, uint64_t offset, uint64_t bytes, size_t alignment)
{
    return offset <= image->length && bytes <= image->length - offset && offset % alignment == 0;
}

/* Return a string of the table that `section` refers to, or "" if the file is damaged. */
static const char *string_at(const struct image *image, const Elf64_Shdr *section, uint64_t at)
{
    if (section->sh_link >= image->count)
        return "";
    const Elf64_Shdr *table = &image->sections[section->sh_link];
    if (!holds(image, table->sh_offset, table->sh_size, 1) || at >= table->sh_size)
        return "";
    const char *string = image->bytes + table->sh_offset + at;
    return memchr(string, '\0', table->sh_size - at) != nullptr ? string : "";
}

static bool begins(const char *string, const char *prefix)
{
    return strncmp(string, prefix, strlen(prefix)) == 0;
}

static void read_tags(struct image *image, const Elf64_Shdr *section, struct object_facts *facts)
{
    const Elf64_Dyn *tags = (const void *)(image->bytes + section->sh_offset);
    for (size_t i = 0; i < section->sh_size / sizeof *tags; i++) {
        const char *name = string_at(image, section, tags[i].d_un.d_val);
        if (tags[i].d_tag == DT_NEEDED && begins(name, PLUGIN_MODULE_FILE))
            image->interface = name;
        if (tags[i].d_tag == DT_SONAME && plugin_is_name(name, strlen(name)))
            (void)snprintf(facts->name, sizeof facts->name, "%s", name);
    }
}

static void read_symbols(struct image *image, const Elf64_Shdr *section, struct object_facts *facts)
{
    const Elf64_Sym *symbols = (const void *)(image->bytes + section->sh_offset);
    for (size_t i = 0; i < section->sh_size / sizeof *symbols; i++) {
        const char *name = string_at(image, section, symbols[i].st_name);
        const bool is_own_object = symbols[i].st_shndx != SHN_UNDEF && ELF64_ST_TYPE(symbols[i].st_info) == STT_OBJECT;
        for (size_t k = 0; is_own_object && k < countof(kinds); k++) {
            if (!begins(name, kinds[k].prefix))
                continue;
            image->entries++;
            image->has_other_size |= symbols[i].st_size != kinds[k].bytes;
            facts->kind = (enum plugin_kind)k;
            (void)snprintf(facts->symbol, sizeof facts->symbol, "%s", name);
        }
    }
}

static enum status read_image(struct image *image, struct object_facts *facts)
{
    const Elf64_Ehdr *header = (const void *)image->bytes;
    const bool is_elf = image->length >= sizeof *header && memcmp(header->e_ident, ELFMAG, SELFMAG) == 0 &&
                        header->e_ident[EI_CLASS] == ELFCLASS64 && header->e_type == ET_DYN;
    if (!is_elf || !holds(image, header->e_shoff, header->e_shnum * sizeof(Elf64_Shdr), alignof(Elf64_Shdr)))
        return fail(STATUS_USAGE, "it is no shared library, or it is damaged: name the C file instead");
    image->sections = (const void *)(image->bytes + header->e_shoff);
    image->count = header->e_shnum;
    for (const Elf64_Shdr *section = image->sections; section < image->sections + image->count; section++) {
        if (!holds(image, section->sh_offset, section->sh_size, alignof(Elf64_Sym)))
            continue;
        if (section->sh_type == SHT_DYNAMIC)
            read_tags(image, section, facts);
        if (section->sh_type == SHT_DYNSYM)
            read_symbols(image, section, facts);
    }
    return STATUS_OK;
}

static enum status check_image(const struct image *image, const struct plugin_interface *interface, const char *module)
{
    if (image->entries != 1)
        return fail(STATUS_USAGE,
                    "it defines %d entries: define one that is not static, such as `const struct algorithm "
                    "algorithm_mine`, `const struct method method_mine` or `const struct codec codec_mine`",
                    image->entries);
    if (image->interface == nullptr)
        return fail(STATUS_USAGE, "it is not linked with chorale: link it with %s, or name its C file", module);
    if (strcmp(image->interface, interface->soname) != 0)
        return fail(STATUS_USAGE, "it was built for %s, but this release has %s: build it again, or name its C file",
                    image->interface, interface->soname);
    if (image->has_other_size)
        return fail(STATUS_USAGE, "its entry is not the struct that this release expects under that name: check its "
                                  "type, and use this release's headers");
    return STATUS_OK;
}

enum status plugin_object_read(const char *path, const struct plugin_interface *interface, const char *module,
                               struct object_facts *facts, struct sources *copy)
{
    struct stat about;
    const char *slash = strrchr(path, '/');
    const int fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK);
    if (fd < 0)
        return fail(STATUS_USAGE, "%s", strerror(errno));
    const size_t length = fstat(fd, &about) == 0 && S_ISREG(about.st_mode) ? (size_t)about.st_size : 0;
    void *mapped = mmap(nullptr, length, PROT_READ, MAP_PRIVATE, fd, 0);
    (void)close(fd);
    if (mapped == MAP_FAILED)
        return fail(STATUS_USAGE, "it is empty or no file: name the C file instead");
    struct image image = {.bytes = mapped, .length = length};
    enum status status;
    *facts = (struct object_facts){};
    TRY_TO(done, read_image(&image, facts));
    TRY_TO(done, check_image(&image, interface, module));
    status = sources_add(copy, slash != nullptr ? slash + 1 : path, mapped, length);
done:
    (void)munmap(mapped, length);
    return status;
}
