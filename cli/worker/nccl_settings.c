/* nccl_settings.c - see nccl_settings.h. */
#include "cli/worker/nccl_settings.h"

#include <limits.h>
#include <pwd.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <unistd.h>

#include "comm/bootstrap/environment.h"

/* The file has lines NAME=VALUE, of which the first counts. */
static bool find_in_file(const char *path, const char *name, struct text *value)
{
    FILE *stream = fopen(path, "re");
    if (stream == nullptr)
        return false;
    const size_t length = strlen(name);
    char *line = nullptr;
    size_t capacity = 0;
    bool found = false;
    while (!found && getline(&line, &capacity, stream) >= 0)
        found = strncmp(line, name, length) == 0 && line[length] == '=';
    if (found) {
        line[strcspn(line, "\n")] = '\0';
        text_add(value, line + length + 1);
    }
    free(line);
    (void)fclose(stream);
    return found;
}

static bool find_in_users_file(const char *name, struct text *value)
{
    const char *chosen = environment_variable("NCCL_CONF_FILE");
    if (chosen != nullptr)
        return find_in_file(chosen, name, value);
    const struct passwd *user = getpwuid(getuid()); /* NOLINT(concurrency-mt-unsafe): no other thread calls it */
    if (user == nullptr)
        return false;
    char path[PATH_MAX];
    (void)snprintf(path, sizeof path, "%s/.nccl.conf", user->pw_dir);
    return find_in_file(path, name, value);
}

void nccl_setting(const char *name, struct text *value)
{
    const char *given = getenv(name); /* NOLINT(concurrency-mt-unsafe): no concurrent setenv() */
    if (given != nullptr)
        text_add(value, given);
    else if (!find_in_users_file(name, value))
        (void)find_in_file("/etc/nccl.conf", name, value);
}

static enum nccl_level level_of(const char *debug)
{
    if (strcasecmp(debug, "VERSION") == 0)
        return NCCL_VERSION_ONLY;
    if (strcasecmp(debug, "WARN") == 0)
        return NCCL_WARNINGS;
    const bool is_verbose =
        strcasecmp(debug, "INFO") == 0 || strcasecmp(debug, "ABORT") == 0 || strcasecmp(debug, "TRACE") == 0;
    return is_verbose ? NCCL_INFO : NCCL_SILENT;
}

/* %h is the host's name up to its first dot, %p the process, and %% a percent sign. */
static void expand(const char *pattern, struct text *path)
{
    char host[256] = "";
    (void)gethostname(host, sizeof host - 1);
    host[strcspn(host, ".")] = '\0';
    for (const char *at = pattern; *at != '\0'; at++) {
        const bool is_field = at[0] == '%' && at[1] != '\0' && strchr("hp%", at[1]) != nullptr;
        if (is_field)
            at++;
        if (is_field && *at == 'h')
            text_add(path, host);
        else if (is_field && *at == 'p')
            text_addf(path, "%ld", (long)getpid());
        else
            text_addf(path, "%c", *at);
    }
}

void nccl_settings_read(struct nccl_settings *settings)
{
    struct text debug = {}, pattern = {};
    *settings = (struct nccl_settings){.level = NCCL_SILENT};
    nccl_setting("NCCL_DEBUG", &debug);
    nccl_setting("NCCL_DEBUG_SUBSYS", &settings->subsystems);
    settings->level = level_of(text_string(&debug));
    if (settings->level >= NCCL_WARNINGS) /* Below that level, NCCL creates no file. */
        nccl_setting("NCCL_DEBUG_FILE", &pattern);
    expand(text_string(&pattern), &settings->file);
    text_release(&debug);
    text_release(&pattern);
}

void nccl_settings_release(struct nccl_settings *settings)
{
    text_release(&settings->subsystems);
    text_release(&settings->file);
}
