/* program.c - errors, output and file lookup for all commands. */
#include "cli/common/program.h"

#include <dirent.h>
#include <libgen.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/file.h"
#include "base/formats/profile.h"
#include "base/list.h"
#include "base/memory.h"
#include "base/names.h"
#include "base/text.h"
#include "comm/bootstrap/job.h"
#include "sim/platform/platform.h"

constexpr double REFUSAL_SECONDS = 3.0;
constexpr int NOTE_MS = 100; /* how long a warning waits for stderr to become writable */

static const char *first_fault = "";

void program_set_first_fault(const char *message)
{
    first_fault = message;
}

int program_error(enum status status)
{
    fprintf(stderr, "chorale: %s%s%s\n", first_fault, first_fault[0] != '\0' ? "; " : "", status_message());
    return status_exit_code(status);
}

int program_refuse(enum status status)
{
    char why[1024];
    struct job *job = nullptr;
    bool reported = false;
    const struct job_options options = {.deadline = REFUSAL_SECONDS, .reported = &reported};
    (void)snprintf(why, sizeof why, "%s", status_message());
    if (!job_is_worker() || (job_join(&options, &job) != STATUS_OK && !reported))
        return program_error(fail(status, "%s", why));
    if (job == nullptr) /* the job has already failed, and another process prints the error */
        return status_exit_code(status);
    (void)fail(status, "rank %d on %s: %s", job_rank(job), job_host(job), why);
    if (!job_abort(job, status, status_message()))
        (void)program_error(status);
    job_destroy(job);
    return status_exit_code(status);
}

void program_note(void *, const char *line)
{
    char text[2048];
    struct pollfd output = {.fd = STDERR_FILENO, .events = POLLOUT};
    const int length = snprintf(text, sizeof text - 1, "chorale: %s", line);
    const size_t bytes = length < (int)sizeof text - 1 ? (size_t)length : sizeof text - 2;
    text[bytes] = '\n';
    if (length > 0 && poll(&output, 1, NOTE_MS) > 0)
        (void)!write(STDERR_FILENO, text, bytes + 1); /* avoid stdio: a blocked thread could hold stderr's lock */
}

enum status program_flush(void)
{
    return fflush(stdout) == 0 && !ferror(stdout) ? STATUS_OK : fail(STATUS_IO, "standard output could not be written");
}

enum status program_print_json(json_t *document)
{
    const enum status status = json_print(stdout, document);
    json_decref(document);
    return status;
}

enum status program_print(struct text *text)
{
    const enum status status = text_check(text);
    if (status == STATUS_OK)
        fputs(text_string(text), stdout);
    text_release(text);
    return status < 0 ? status : program_flush();
}

enum status program_counts(const char *text, int most, int **counts, size_t *count)
{
    const enum status status = list_counts(text, most, counts, count);
    if (status != STATUS_USAGE)
        return status;
    return fail(status, "-n %s: %s: expected numbers from 1 to %d, as in 4 or 2,3,5 or 1..64 or 1..64:x2", text,
                status_message(), most);
}

enum status program_nodes(const char *nodes, int workers, struct layout *layout)
{
    TRY(layout_parse(nodes, 0, layout));
    const int needed = layout->workers;
    const bool is_one_number = nodes[strspn(nodes, "0123456789")] == '\0';
    layout_release(layout);
    const enum status status = layout_parse(nodes, workers, layout);
    if (status != STATUS_USAGE)
        return status;
    const bool may_count_nodes = is_one_number && workers % needed == 0; /* as Slurm's --nodes does */
    if (may_count_nodes)
        return fail(status, "%s: pass --nodes=%dx%d, which is nodes times workers per node", status_message(), needed,
                    workers / needed);
    if (is_one_number)
        return fail(status, "%s: pass --nodes=%dx1 -n %d, for nodes of one worker each", status_message(), needed,
                    needed);
    return fail(status, "%s: pass -n %d", status_message(), needed);
}

enum status program_layout(const struct option_values *options, const struct platform *platform, int workers,
                           struct layout *layout)
{
    const char *nodes = option_text(options, "nodes");
    if (nodes == nullptr)
        return platform != nullptr ? platform_layout(platform, workers, layout) : layout_flat(workers, layout);
    TRY(program_nodes(nodes, workers, layout));
    return platform != nullptr ? platform_place(platform, layout) : STATUS_OK;
}

static int is_text(const struct dirent *entry)
{
    const char *end = strrchr(entry->d_name, '.');
    return end != nullptr && strcmp(end, ".txt") == 0;
}

/* Remove the names that end in -even, and return how many remain. A part such as V100 never means such a profile. */
static size_t remove_even(const char **names, size_t count)
{
    size_t kept = 0;
    for (size_t i = 0; i < count; i++) {
        const char *last_part = strrchr(names[i], '-');
        if (last_part == nullptr || strcmp(last_part, "-even") != 0)
            names[kept++] = names[i];
    }
    return kept;
}

/* Find the .txt file in `folder` that `text` means. `kind` names the folder in messages. */
static enum status find_bundled(const char *folder, const char *kind, const char *text, char path[4096])
{
    struct dirent **entry = nullptr;
    struct text all = {};
    const char **names = nullptr;
    char typed[256];
    int index = -1;
    const int found = scandir(folder, &entry, is_text, alphasort);
    const size_t count = found > 0 ? (size_t)found : 0;
    enum status status;
    TRY_TO(done, NEW(names, count));
    for (size_t i = 0; i < count; i++) {
        entry[i]->d_name[strlen(entry[i]->d_name) - strlen(".txt")] = '\0';
        names[i] = entry[i]->d_name;
        text_addf(&all, "%s%s", i > 0 ? ", " : "", names[i]);
    }
    (void)snprintf(typed, sizeof typed, "%s", text);
    const char *word = name_unquote(typed);
    const bool accepts_parts = strcmp(kind, "recipes") != 0; /* A part such as resnet18 says too little about one. */
    index = name_find(word, names, count);
    if (index < 0 && accepts_parts)
        TRY_TO(done, name_find_part(word, names, remove_even(names, count), &index));
    if (index >= 0)
        (void)snprintf(path, 4096, "%s/%s.txt", folder, names[index]);
    else
        status = fail(STATUS_IO, "%s: No such file; the bundled %s are %s", text, kind,
                      count > 0 ? text_string(&all) : "missing");
done:
    for (size_t i = 0; i < count; i++)
        free(entry[i]);
    free(entry);
    free(names);
    text_release(&all);
    return status;
}

void program_path(char path[4096])
{
    const ssize_t length = readlink("/proc/self/exe", path, 4095);
    path[length > 0 ? length : 0] = '\0';
    if (access(path, X_OK) != 0)
        (void)snprintf(path, 4096, "/proc/self/exe");
}

static void bundled_folder(const char *folder, char *bundled, size_t bytes)
{
    char path[4096];
    program_path(path); /* the installed program is in PREFIX/lib/chorale, and its data in PREFIX/share/chorale */
    (void)snprintf(bundled, bytes, "%s/../../share/chorale/%s", dirname(path), folder);
    if (access(bundled, X_OK) != 0)
        (void)snprintf(bundled, bytes, "%s/%s", CHORALE_EXPERIMENTS, folder);
}

void program_add_bundled(const char *folder, struct text *text)
{
    char bundled[2048];
    struct dirent **entry = nullptr;
    bundled_folder(folder, bundled, sizeof bundled);
    const int count = scandir(bundled, &entry, is_text, alphasort);
    for (int i = 0; i < count; i++) {
        text_addf(text, "%.*s\n", (int)(strlen(entry[i]->d_name) - strlen(".txt")), entry[i]->d_name);
        free(entry[i]);
    }
    free(entry);
}

enum status program_find(const char *folder, const char *text, char path[4096])
{
    char bundled[2048];
    struct text expanded = {};
    path_expand(&expanded, text);
    (void)snprintf(path, 4096, "%s", text_string(&expanded));
    text_release(&expanded);
    if (strchr(text, '/') != nullptr || file_exists(text))
        return STATUS_OK;
    if (strchr(text, ',') != nullptr)
        return fail(STATUS_USAGE, "%s: this command takes only one of the %s: run it once for each", text, folder);
    const bool is_cut_rate =
        strcmp(folder, "platforms") == 0 && text[0] != '\0' && text[strspn(text, "0123456789")] == '\0';
    if (is_cut_rate)
        return fail(STATUS_USAGE,
                    "%s is not a platform: write a bandwidth with its unit and without a comma, as in 2.5Gbit/s", text);
    bundled_folder(folder, bundled, sizeof bundled);
    return find_bundled(bundled, folder, text, path);
}

void program_prefer_even(char path[4096])
{
    char folder[2048], bundled[4096], even[4096];
    struct stat ours, theirs;
    const char *slash = strrchr(path, '/');
    const char *name = slash != nullptr ? slash + 1 : path;
    bundled_folder("profiles", folder, sizeof folder);
    (void)snprintf(bundled, sizeof bundled, "%s/%.255s", folder, name);
    (void)snprintf(even, sizeof even, "%s/%.*s-even.txt", folder, (int)strcspn(name, "."), name);
    if (stat(path, &ours) != 0 || stat(bundled, &theirs) != 0)
        return;
    const bool is_bundled = ours.st_dev == theirs.st_dev && ours.st_ino == theirs.st_ino;
    if (is_bundled && file_exists(even))
        memcpy(path, even, sizeof even);
}

static void note_rate(const struct platform *platform)
{
    struct text note = {};
    platform_rate_note(platform, &note);
    text_add(&note, " by default. It assumes ");
    text_add_real(&note, platform->intra.latency_s * 1e6, 6);
    text_add(&note, " us and ");
    text_add_real(&note, 1e-9 / platform->intra.seconds_per_byte, 6);
    text_add(&note, " GB/s within a node, unless the profile or --intra-rate sets that bandwidth");
    program_note(nullptr, text_string(&note));
    text_release(&note);
}

static void note_lines(struct text *lines)
{
    char *rest = nullptr;
    for (char *line = lines->length > 0 ? strtok_r(lines->data, "\n", &rest) : nullptr; line != nullptr;
         line = strtok_r(nullptr, "\n", &rest))
        program_note(nullptr, line);
}

enum status program_platform_noted(const char *text, struct platform *platform, struct pairs_notes *notes)
{
    char path[4096];
    const bool is_rate_and_more = text[0] >= '0' && text[0] <= '9' && strstr(text, "/s,") != nullptr;
    if (is_rate_and_more && !file_exists(text))
        return fail(STATUS_USAGE,
                    "%s is not a platform: give one bandwidth alone; chorale parse network RATE prints a file in which "
                    "you can set the latency",
                    text);
    if (!platform_is_rate(text)) {
        TRY(program_find("platforms", text, path));
        return platform_read_noted(path, platform, notes);
    }
    TRY(platform_read(text, platform));
    if (!job_is_worker())
        note_rate(platform);
    return STATUS_OK;
}

enum status program_platform(const char *text, struct platform *platform)
{
    struct pairs_notes notes = {};
    const enum status status = program_platform_noted(text, platform, &notes);
    if (status >= 0 && !job_is_worker())
        note_lines(&notes.warnings);
    pairs_notes_release(&notes);
    return status;
}

enum status program_platforms(const char *text, struct platform **platforms, size_t *count)
{
    struct text_list list = {};
    const bool several = strchr(text, ',') != nullptr && !file_exists(text);
    enum status status = several ? list_split(text, &list) : STATUS_OK;
    *platforms = nullptr;
    *count = several ? list.count : 1;
    if (status < 0)
        return fail_context(status, "--platform=%s", text);
    status = NEW(*platforms, *count);
    for (size_t i = 0; status >= 0 && i < *count; i++)
        status = program_platform(several ? list.item[i] : text, &(*platforms)[i]);
    list_release(&list);
    return status;
}

static const char *output_path;

void program_set_output(const char *path)
{
    output_path = path;
}

static enum status read_unless_output(void *context, const char *path, char **data, size_t *length)
{
    if (output_path != nullptr && file_is_same(path, output_path))
        return fail(STATUS_USAGE, "%s is an input, so the output must not replace it: name another file", path);
    return file_read_for_spec(context, path, data, length);
}

enum status program_spec(const char *text, struct spec *spec)
{
    TRY(spec_parse(text, spec));
    enum status status = spec_read_files(spec, read_unless_output, nullptr);
    if (status < 0)
        spec_release(spec);
    return status;
}

enum status program_specs(const char *text, struct spec **specs, size_t *count)
{
    enum status status = STATUS_OK;
    TRY(spec_list_parse(text, specs, count));
    for (size_t i = 0; i < *count && status >= 0; i++)
        status = spec_read_files(&(*specs)[i], read_unless_output, nullptr);
    if (status < 0) {
        spec_list_release(*specs, *count);
        *specs = nullptr;
        *count = 0;
    }
    return status;
}
