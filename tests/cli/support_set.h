/* support_set.h - small learnable data sets in idx format. Unpacking the default set would dominate most tests. */
#ifndef CHORALE_TESTS_EXPERIMENTS_SUPPORT_SET_H
#define CHORALE_TESTS_EXPERIMENTS_SUPPORT_SET_H

/* The synthetic set has 9 x 9 images in three classes. */
enum { SET_TRAIN = 50, SET_TEST = 21 };

void put_set(void); /* writes the four idx files into the working folder */
/* Write one file with at most SET_TRAIN entries. A different `shift` yields different contents. */
void put_images(const char *name, unsigned char count, int shift);
void put_labels(const char *name, unsigned char count, int shift);

/* Write the first images of the default data set, uncompressed, as training and test files. */
constexpr int SET_PHOTOGRAPHS = 1000;
void put_photographs(void);

#endif
