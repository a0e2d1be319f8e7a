/* support_tar.h - the header of an entry of a tar file. */
#ifndef CHORALE_TESTS_NN_SUPPORT_TAR_H
#define CHORALE_TESTS_NN_SUPPORT_TAR_H

#include <stddef.h>

constexpr int TAR_BLOCK = 512;

/* Write a POSIX ustar header with its checksum. Type '0' is a file, '5' a folder. Names are cut at 100 bytes. */
void tar_header(unsigned char header[TAR_BLOCK], char type, const char *name, size_t length);

#endif
