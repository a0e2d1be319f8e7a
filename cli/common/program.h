/* program.h - the commands of `chorale` and their shared helpers. */
#ifndef CHORALE_CLI_PROGRAM_H
#define CHORALE_CLI_PROGRAM_H

#include "algos/spec.h"
#include "base/formats/json.h"
#include "base/option.h"
#include "base/status.h"

struct pairs_notes;
struct profile;
struct platform;

/* argv[0] is the command's name. The result is the exit code: 0 success, 1 failure, 2 usage error. */
int cmd_list(int argc, char **argv);
int cmd_bench(int argc, char **argv);
int cmd_train(int argc, char **argv);
int cmd_eval(int argc, char **argv);
int cmd_convert(int argc, char **argv);
int cmd_sim(int argc, char **argv);
int cmd_plan(int argc, char **argv);
int cmd_invent(int argc, char **argv);
int cmd_verify(int argc, char **argv);
int cmd_explain(int argc, char **argv);
int cmd_export(int argc, char **argv);
int cmd_run(int argc, char **argv);
int cmd_data(int argc, char **argv);
int cmd_calibrate(int argc, char **argv);
int cmd_doctor(int argc, char **argv);
int cmd_parse(int argc, char **argv);

/* Print this thread's last error on stderr and return the exit code for `status`. */
int program_error(enum status status);

/* Like program_error(), for errors found before joining the job. Under a launcher, every worker would print the same
 * error. This function joins the job and aborts it, so that the error is printed only once. */
int program_refuse(enum status status);

/* Print a warning on stderr (a job_note_fn). The warning is dropped if stderr would block. */
void program_note(void *context, const char *line);

/* Parse a command's arguments, or print its help, which starts with `head`. Returns true if the command should run;
 * release *values afterwards. Returns false if the program should exit with *exit_code. On success, *rest receives a
 * NULL-terminated array of the positional arguments, which the caller must free. Pass NULL for `rest` if the command
 * has none of its own. They then are the value of --allreduce if the command has that option, and are otherwise
 * rejected. --nodes sets the default of -n. */
bool program_options(const char *head, const struct option *const *tables, int argc, char **argv,
                     struct option_values *values, char ***rest, int *exit_code);
/* Make program_options() pass the parsed options to instead(), and then end the command without running it. */
void program_divert(enum status (*instead)(const struct option_values *values));

/* Something that a command cannot run without. Either key supplies it. A list ends with a NULL key. */
struct need {
    const char *key;
    const char *other_key; /* may be NULL */
    const char *only_with; /* the option that causes the need; NULL = always */
    const char *message;   /* with an example that works */
};
/* Call this before program_options(). A refused command line then also names all that it lacks. */
void program_set_needs(const struct need *list);
/* Return STATUS_USAGE with the messages of all unmet needs. */
enum status program_check_needs(const struct option_values *values);
/* The same, but an unknown method, wire format, platform or profile is a fault even if nothing is missing. */
enum status program_check_line(const struct option_values *values);
/* Begin every later error line with this message, which must stay valid. */
void program_set_first_fault(const char *message);
/* Append the faults of a command line's options to this thread's latest error. Returns STATUS_USAGE. */
enum status program_add_faults(const struct option *const *tables, int argc, char **argv);

/* Run a simple command: parse the options, call run(), print its error and return the exit code. */
int program_main(const char *head, const struct option *const *tables, int argc, char **argv,
                 enum status (*run)(const struct option_values *options));

/* Flush stdout. Returns STATUS_IO if any write to it has failed. */
enum status program_flush(void);
/* Write `document` to stdout, then release `document`. NULL is reported as an out-of-memory error. */
enum status program_print_json(json_t *document);
/* Write `text` to stdout, flush, and release the text. */
enum status program_print(struct text *text);

/* Parse worker counts, such as "2,3,5" or "1..64:x2". Like list_counts(), with a message that names -n. */
enum status program_counts(const char *text, int most, int **counts, size_t *count);

/* Like layout_parse(), for --nodes. If the workers do not fit, the message says which options would. */
enum status program_nodes(const char *nodes, int workers, struct layout *layout);
/* Assign the workers to nodes. Use --nodes if it is set, or else the simulated cluster `platform`. With neither, all
 * workers share one node. Release with layout_release(). */
enum status program_layout(const struct option_values *options, const struct platform *platform, int workers,
                           struct layout *layout);

/* Get a path that starts this same program, even if a rebuild has replaced the executable. */
void program_path(char path[4096]);
/* Find the file that `text` names. `text` is a path, or the name (without ".txt") of a file shipped in `folder`.
 * `folder` is "platforms", "profiles" or "recipes". An unknown name fails with STATUS_IO and a list of valid names. */
enum status program_find(const char *folder, const char *text, char path[4096]);
/* If `path` is a bundled profile, replace it with that of its form NAME-even, which it meant up to release 0.5.0. */
void program_prefer_even(char path[4096]);
/* Append the names of the files shipped in `folder`, one per line. */
void program_add_bundled(const char *folder, struct text *text);
/* Read a platform file, which describes a simulated cluster. `text` is a path or the name of a bundled file.
 * Warnings go to stderr. */
enum status program_platform(const char *text, struct platform *platform);
/* The same, but append the notes on its tables, and do not print their warnings. */
enum status program_platform_noted(const char *text, struct platform *platform, struct pairs_notes *notes);
/* Like program_platform(), for a list with commas. The caller frees *platforms, even after a failure. */
enum status program_platforms(const char *text, struct platform **platforms, size_t *count);

/* Parse algorithm specs (the values of --allreduce), and read any files that their parameters name. Release the result
 * with spec_release() or spec_list_release(). */
constexpr size_t PROGRAM_FILE_MOST = (size_t)64 << 20;
enum status program_spec(const char *text, struct spec *spec);
enum status program_specs(const char *text, struct spec **specs, size_t *count);
/* Make these two reject a spec that names the command's output file. `path` is not copied, and may be NULL. */
void program_set_output(const char *path);

#endif
