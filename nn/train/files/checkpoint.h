/* checkpoint.h - the format and the names of checkpoint files.
 *
 *   chorale checkpoint 4, header 0000001234 bytes, crc32 89abcdef      the first line, of fixed length
 *   { "version": 4, ... "sections": [ { "name", "bytes", "crc32" } ] }    the JSON header
 *   the sections in that order, in the host's byte order, without padding
 *
 * The header and each section have a CRC-32, and the first line and the file length are checked.
 * A truncated or modified file is therefore rejected. A section is an array of numbers of one type; all other data has a
 * name in the header. Any change of the fields' or sections' meaning needs a new version and a step in
 * checkpoint_upgrade.c. A file of a newer version is refused, and never replaced or deleted.
 *
 * The main file is FOLDER/checkpoint-STEP. Some runs also need one FOLDER/checkpoint-STEP.worker-RANK per worker.
 * The main file is written last and records each worker file's length and checksum. Files appear atomically.
 */
#ifndef CHORALE_NN_TRAIN_CHECKPOINT_H
#define CHORALE_NN_TRAIN_CHECKPOINT_H

#include <stddef.h>
#include <stdint.h>

#include "base/formats/json.h"
#include "base/status.h"
#include "base/text.h"

enum { CHECKPOINT_OLDEST = 2, CHECKPOINT_VERSION = 8 };

#define FINAL_MODEL "final-model" /* a file in this format, beside the checkpoints */

struct checkpoint_section {
    const char *name;
    size_t bytes;
};

/* A file's length and checksum. Resuming uses them to detect a per-worker file that comes from another run. */
struct checkpoint_identity {
    uint64_t bytes;
    uint32_t crc32; /* covers the header, which contains the sections' checksums */
};

struct checkpoint_writer;

/* Start a file. Takes ownership of `header`, even on failure, and adds "version", "byte_order" and "sections".
 * Write errors return STATUS_IO. */
enum status checkpoint_create(const char *path, json_t *header, const struct checkpoint_section *sections, size_t count,
                              struct checkpoint_writer **writer);
/* Write the next section. */
enum status checkpoint_put(struct checkpoint_writer *writer, const void *data);
/* Publish the file after its last section. Frees the writer, even on failure. `identity` may be NULL. */
enum status checkpoint_commit(struct checkpoint_writer *writer, struct checkpoint_identity *identity);
void checkpoint_abandon(struct checkpoint_writer *writer); /* removes the partial file; accepts NULL */

struct checkpoint;

/* Open a file and check its header. Returns STATUS_IO if it is unreadable. Returns STATUS_FORMAT if it is damaged,
 * or has an unknown version or another byte order. An older file appears as it is stored; see checkpoint_upgrade.h. */
enum status checkpoint_open(const char *path, struct checkpoint **checkpoint);
void checkpoint_close(struct checkpoint *checkpoint); /* accepts NULL */
const json_t *checkpoint_header(const struct checkpoint *checkpoint);
int checkpoint_version(const struct checkpoint *checkpoint);      /* as stored */
const char *checkpoint_name(const struct checkpoint *checkpoint); /* the path */
struct checkpoint_identity checkpoint_identity(const struct checkpoint *checkpoint);
/* Verify the checksums of all sections. */
enum status checkpoint_verify(struct checkpoint *checkpoint);
/* Return true and the section's length if the section exists. */
bool checkpoint_has(const struct checkpoint *checkpoint, const char *name, size_t *bytes);
/* Read a section. Returns STATUS_FORMAT if it is missing, damaged, or not exactly `bytes` long. */
enum status checkpoint_read(struct checkpoint *checkpoint, const char *name, void *to, size_t bytes);

/* For checkpoint_upgrade.c. These change the open checkpoint, never its file. */
json_t *checkpoint_edit_header(struct checkpoint *checkpoint);
/* Rename a section, if it exists. `to` must be a constant. */
void checkpoint_rename(struct checkpoint *checkpoint, const char *from, const char *to);
/* Replace the contents of an existing section. Takes ownership of `data`, which comes from NEW(). */
void checkpoint_replace(struct checkpoint *checkpoint, const char *name, void *data, size_t bytes);

/* Append to `path` the file name of worker `rank`'s checkpoint, or of the main checkpoint if rank < 0. */
void checkpoint_path(const char *folder, uint64_t step, int rank, struct text *path);
/* Append the parent folder of `path` to `folder`. If `path` is itself a folder, append it unchanged. */
enum status checkpoint_folder(const char *path, struct text *folder);
/* Return true and the step if the path has the form FOLDER/checkpoint-STEP. */
bool checkpoint_parse(const char *path, uint64_t *step);
/* List the steps of a folder's checkpoints, newest first. The caller frees *steps. A missing folder counts as empty. */
enum status checkpoint_list(const char *folder, uint64_t **steps, size_t *count);
/* Delete unfinished files and checkpoints after step `latest`. Of the remaining checkpoints, keep only the `kept`
 * newest. A failed deletion is ignored. If checkpoint_check_versions() fails, nothing is deleted. */
enum status checkpoint_prune(const char *folder, uint64_t latest, size_t kept);
/* Return STATUS_REFUSED if a subfolder is named like a checkpoint file. Writing that checkpoint would fail later. */
enum status checkpoint_check_folder(const char *folder);
/* Return STATUS_REFUSED, with the file's name, if the folder has a checkpoint or final model of a newer version. */
enum status checkpoint_check_versions(const char *folder);
/* Return true if the file starts with a checkpoint's magic string. */
bool checkpoint_is(const char *path);

#endif
