/* file.h - whole-file reads and atomic writes. */
#ifndef CHORALE_BASE_FILE_H
#define CHORALE_BASE_FILE_H

#include <limits.h>
#include <stddef.h>
#include <stdint.h>

#include "base/status.h"
#include "base/text.h"

/* Read a text file, pipe or device into a NUL-terminated buffer that the caller frees. A byte order mark is dropped,
 * UTF-16 becomes UTF-8, and "~/" means $HOME. Returns STATUS_FORMAT if the input exceeds `limit` bytes or is
 * damaged UTF-16. Returns STATUS_IO if reading fails or a pipe has no writer. On failure *data is NULL. */
enum status file_read(const char *path, size_t limit, char **data, size_t *length);
/* The same with a limit of 64 MiB, in the form of a spec_reader (algos/spec.h). It ignores `context`. */
enum status file_read_for_spec(void *context, const char *path, char **data, size_t *length);
/* Read a gzip or plain file into a NUL-terminated buffer that the caller frees. Returns STATUS_FORMAT if the file is
 * damaged, is truncated or decompresses to more than `limit` bytes. */
enum status file_read_gzip(const char *path, size_t limit, unsigned char **data, size_t *length);
/* Replace `path` atomically and durably. The data goes to an unnamed file first, so a failure or kill leaves nothing
 * behind. File systems without O_TMPFILE use "path.tmp.PID". Symbolic links are followed. Devices, pipes and unlinked
 * files (/proc/PID/fd/N) are written directly. */
enum status file_write_atomic(const char *path, const void *data, size_t length);
/* Check that file_write_atomic() could write `path`. This catches a bad output path before a long run begins. */
enum status file_writable(const char *path);
/* Append `path` and a NUL byte to the file that CHORALE_INPUT_LOG names, if that variable is set. A reader calls this
 * for each file or folder that it has opened and on which a result may depend. The functions above do so themselves.
 * Threads and processes may share the log. Returns STATUS_IO if the log cannot be written. */
enum status file_log_input(const char *path);
bool file_exists(const char *path);
bool file_is_plain(const char *path); /* true for a regular file */
bool file_is_folder(const char *path);
bool file_is_same(const char *a, const char *b);        /* true if both paths lead to one existing file or folder */
bool file_has_same_bytes(const char *a, const char *b); /* false unless both are readable regular files */
/* Write the part of `path` before its last slash, or "." if it has none. */
void file_folder_of(const char *path, char folder[PATH_MAX]);

/* A file_writer writes a large file incrementally. The file appears at `path` atomically in file_commit(). File systems
 * without O_TMPFILE keep the unfinished file in "path.tmp". */
struct file_writer;
enum status file_begin(const char *path, struct file_writer **writer);
enum status file_append(struct file_writer *writer, const void *data, size_t length);
/* Write at byte `offset`, which may lie beyond the end. file_append() continues at the end of the file. */
enum status file_write_at(struct file_writer *writer, uint64_t offset, const void *data, size_t length);
/* Return a read-write file descriptor for random access. The caller must not close the descriptor. */
int file_descriptor(const struct file_writer *writer);
/* Sync the file and move it to its final path. Always frees the writer. On failure the temporary file is removed. */
enum status file_commit(struct file_writer *writer);
void file_abandon(struct file_writer *writer); /* accepts NULL; removes the temporary file */

/* Append the path of the folder `name` in chorale's part of the user's cache. Returns STATUS_USAGE if neither
 * XDG_CACHE_HOME nor HOME is set. */
enum status folder_of_cache(const char *name, struct text *folder);
/* mkdir -p. */
enum status folder_create(const char *path);

#endif
