/* train_print.h - the output of chorale train on rank 0. */
#ifndef CHORALE_CLI_TRAIN_PRINT_H
#define CHORALE_CLI_TRAIN_PRINT_H

#include "cli/worker/worker.h"
#include "nn/train/train.h"

struct train_printer {
    const struct train_settings *settings;
    const struct worker *worker;
    uint64_t printed_ns; /* time of the last progress line */
};

/* Callbacks for struct train_request. The context is a struct train_printer. */
void train_print_start(void *context, const struct train_start *start);
void train_note_start(void *context, const struct train_start *start); /* only its warning, on stderr, for --json */
void train_print_progress(void *context, const struct train_progress *progress);

enum status train_print_summary(const struct train_settings *settings, const json_t *summary, const char *folder);

#endif
