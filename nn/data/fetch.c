/* fetch.c - downloads Fashion-MNIST and checks its hashes. */
#include "nn/data/fetch.h"

#include <errno.h>
#include <spawn.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/file.h"
#include "base/names.h"
#include "base/output.h"
#include "base/sha256.h"
#include "nn/data/reader.h"

extern char **environ;

constexpr size_t LARGEST_FILE = (size_t)64 << 20;

/* The hashes cover the decompressed contents, because mirrors and Debian compress the files anew. */
static const struct {
    const char *name, *sha256;
} files[FETCH_FILES] = {
    {"t10k-labels-idx1-ubyte.gz", "0402a96d92fd2663957122ceb108a494c5af83dab82d92729df917d7dec38c34"},
    {"t10k-images-idx3-ubyte.gz", "5b4141f0afbad91edebe8549f8fcffe087ea10ca49f1dbef5c9a5cd8815ce37b"},
    {"train-labels-idx1-ubyte.gz", "bad3541b69d912435c50bb6ba87bec294ff4f6a2e1246121d8633921760443d9"},
    {"train-images-idx3-ubyte.gz", "c59f468a2f672dc815687fe0f83887768d799fd8a3f3276145d20f83aa44d888"},
};

enum status fetch_folder(struct text *folder)
{
    const enum status status = folder_of_cache(FETCH_NAME, folder);
    return status == STATUS_USAGE ? fail(status, "data fetch: %s; pass --out=FOLDER", status_message()) : status;
}

void fetch_find(const char *installed, struct text *folder)
{
    struct text cache = {};
    const bool cached = !file_exists(installed) && fetch_folder(&cache) >= 0 &&
                        path_has(text_string(&cache), files[FETCH_FILES - 1].name);
    text_add(folder, cached ? text_string(&cache) : installed);
    text_release(&cache);
}

const char *fetch_file_name(int file)
{
    return files[file].name;
}

static bool is_correct(const char *path, int file)
{
    struct sha256_ctx context;
    uint8_t digest[SHA256_DIGEST_SIZE];
    char hex[2 * SHA256_DIGEST_SIZE + 1];
    unsigned char *bytes = nullptr;
    size_t length = 0;
    if (!file_is_plain(path) || file_read_gzip(path, LARGEST_FILE, &bytes, &length) < 0)
        return false;
    sha256_init(&context);
    sha256_update(&context, length, bytes);
    SHA256_FINISH(sha256_digest, &context, digest);
    free(bytes);
    for (size_t i = 0; i < sizeof digest; i++)
        (void)snprintf(hex + 2 * i, 3, "%02x", digest[i]);
    return strcmp(hex, files[file].sha256) == 0;
}

enum status fetch_check_folder(const char *folder)
{
    struct text path = {};
    enum status status = STATUS_OK;
    for (int file = 0; status >= 0 && file < FETCH_FILES; file++) {
        text_clear(&path);
        text_addf(&path, "%s/%s", folder, files[file].name);
        status = text_check(&path);
        if (status >= 0 && file_exists(path.data) && !is_correct(path.data, file))
            status = output_check_new("--out", path.data);
    }
    text_release(&path);
    return status;
}

/* Start a program with the blank-separated `words`, then `path`, "--" and `url`. Its error messages go to the
 * descriptor `errors`. Returns an errno value. */
static int start(char *words, char *path, char *url, int errors, pid_t *child)
{
    posix_spawn_file_actions_t actions;
    char *arguments[16] = {words}, end[] = "--";
    size_t count = 1;
    for (char *blank = strchr(words, ' '); blank != nullptr; blank = strchr(blank, ' ')) {
        *blank++ = '\0';
        arguments[count++] = blank;
    }
    arguments[count++] = path;
    arguments[count++] = end;
    arguments[count] = url;
    int error = posix_spawn_file_actions_init(&actions);
    if (error != 0)
        return error;
    error = posix_spawn_file_actions_adddup2(&actions, errors, STDERR_FILENO);
    error = error != 0 ? error : posix_spawnp(child, words, &actions, nullptr, arguments, environ);
    (void)posix_spawn_file_actions_destroy(&actions);
    return error;
}

/* Read to the end, and keep the beginning as one line. Closes `fd`. */
static void read_line(int fd, char *line, size_t size)
{
    size_t length = 0;
    char byte = 0;
    for (ssize_t got; (got = read(fd, &byte, 1)) != 0 && (got > 0 || errno == EINTR);)
        if (got > 0 && length + 1 < size)
            line[length++] = (char)((unsigned char)byte < ' ' ? ' ' : byte);
    line[length] = '\0';
    (void)close(fd);
}

/* curl and wget know the site's proxies and certificates. Their options limit how long they wait. */
static enum status download(char *url, char *path)
{
    char curl[] = "curl -fsSL --connect-timeout 30 --speed-limit 1000 --speed-time 60 --max-filesize 67108864 --output";
    char wget[] = "wget --no-verbose --tries=1 --timeout=60 --output-document";
    char said[200];
    pid_t child = 0;
    int ends[2], outcome = 0;
    if (pipe(ends) != 0)
        return fail(STATUS_UNAVAILABLE, "data fetch: create a pipe: %s", strerror(errno));
    int error = start(curl, path, url, ends[1], &child);
    const char *tool = error == ENOENT ? "wget" : "curl";
    if (error == ENOENT)
        error = start(wget, path, url, ends[1], &child);
    (void)close(ends[1]);
    read_line(ends[0], said, sizeof said);
    if (error != 0)
        return fail(STATUS_UNAVAILABLE, "data fetch: can't run curl or wget: %s; install one of them", strerror(error));
    while (waitpid(child, &outcome, 0) < 0)
        if (errno != EINTR)
            return fail(STATUS_UNAVAILABLE, "data fetch: wait for %s: %s", tool, strerror(errno));
    if (WIFEXITED(outcome) && WEXITSTATUS(outcome) == 0)
        return STATUS_OK;
    if (said[0] == '\0')
        (void)snprintf(said, sizeof said, "%s %s %d", tool, WIFEXITED(outcome) ? "exit code" : "signal",
                       WIFEXITED(outcome) ? WEXITSTATUS(outcome) : WTERMSIG(outcome));
    return fail(STATUS_IO, "%s failed (%s)", url, name_trim(said));
}

/* A proxy may answer with a page of its own, so a wrong file also leads to the next address. */
static enum status download_from_any(struct region *scratch, const char *urls, int file, char *part)
{
    enum status status = STATUS_USAGE;
    char *failures = nullptr;
    for (const char *url = urls + strspn(urls, " "); *url != '\0'; url += strspn(url, " ")) {
        const int length = (int)strcspn(url, " ");
        char *from = nullptr;
        TRY(format_in(scratch, &from, "%.*s%s%s", length, url, url[length - 1] == '/' ? "" : "/", files[file].name));
        status = download(from, part);
        if (status == STATUS_OK && !is_correct(part, file))
            status = fail(STATUS_FORMAT, "%s has the wrong SHA-256 hash", from);
        if (status == STATUS_OK || status == STATUS_UNAVAILABLE)
            return status;
        TRY(format_in(scratch, &failures, "%s%s; ", failures != nullptr ? failures : "", status_message()));
        url += length;
    }
    return fail(status, "data fetch: %scheck the network, https_proxy and http_proxy, or name a mirror with --url",
                failures != nullptr ? failures : "no address: ");
}

static enum status fetch_in(struct region *scratch, const char *urls, int file, const char *folder, bool *downloaded)
{
    char *path = nullptr, *part = nullptr;
    TRY(format_in(scratch, &path, "%s/%s", folder, files[file].name));
    TRY(format_in(scratch, &part, "%s.part.%ld", path, (long)getpid()));
    *downloaded = !is_correct(path, file);
    if (!*downloaded)
        return STATUS_OK;
    TRY(folder_create(folder));
    TRY(file_writable(path));
    enum status status = download_from_any(scratch, urls, file, part);
    if (status >= 0 && rename(part, path) != 0)
        status = fail(STATUS_IO, "write %s: %s", path, strerror(errno));
    if (status < 0)
        (void)unlink(part);
    return status;
}

enum status fetch_file(const char *urls, int file, const char *folder, bool *downloaded)
{
    struct region scratch = {};
    const enum status status = fetch_in(&scratch, urls, file, folder, downloaded);
    region_release(&scratch);
    return status;
}
