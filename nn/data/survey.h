/* survey.h - what a data set's images look like, judged from a fixed sample of its training images.
 * The defaults of the image size and of the augmentation follow from this. */
#ifndef CHORALE_NN_DATA_SURVEY_H
#define CHORALE_NN_DATA_SURVEY_H

#include "nn/data/reader.h"

struct survey {
    int side;                /* the median of the images' shorter sides, in pixels; 0 if no image can be read */
    bool colour_photographs; /* most images are neither grey nor drawings, whatever their file format says */
};

/* Images that can't be read are skipped, because loading them reports the error. Fails only for lack of memory. */
enum status survey_images(const struct data_set *set, struct survey *survey);

#endif
