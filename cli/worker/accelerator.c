/* accelerator.c - parses --device and loads its module. */
#include "cli/worker/accelerator.h"

#include <ctype.h>
#include <string.h>

#include "base/text.h"

static const char replay[] = "replay:";

constexpr int HIGHEST_NUMBER = 255;

enum status accelerator_parse(const char *text, enum device_use use, struct accelerator *accelerator)
{
    *accelerator = (struct accelerator){.name = "cpu", .backend = &backend_cpu, .number = -1};
    if (strcmp(text, "cpu") == 0)
        return STATUS_OK;
    if (strncmp(text, replay, sizeof replay - 1) == 0 && text[sizeof replay - 1] != '\0') {
        *accelerator = (struct accelerator){
            .name = "replay", .backend = &backend_emulated, .number = -1, .profile = text + sizeof replay - 1};
        return STATUS_OK;
    }
    long long number = -1;
    const bool numbered = strncmp(text, "cuda:", 5) == 0 && isdigit((unsigned char)text[5]) &&
                          parse_int(text + 5, &number) == STATUS_OK && number <= HIGHEST_NUMBER;
    if (!numbered && strcmp(text, "cuda") != 0)
        return fail(STATUS_USAGE, "--device=%s: use cpu, cuda, cuda:NUMBER, or replay:FILE", text);
    *accelerator = (struct accelerator){.name = "cuda", .number = (int)number};
    TRY(device_module_load("cuda", use, &accelerator->module));
    accelerator->backend = accelerator->module->backend;
    return STATUS_OK;
}
