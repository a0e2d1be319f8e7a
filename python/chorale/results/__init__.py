"""Reads, writes and migrates stored results. This needs neither libchorale nor matplotlib.

any result      inputs (which kind it is), rows and spreadsheet (CSV files)
a sweep's rows  runs, released, pending, keys, cells, layouts
their ranking   networks, baselines, places, doubts, bandwidths
its wording     ranking, conclusion, caveats, summary
trainings       trainings, traces, smoothing, scored_models, _curves
other results   bench, timelines, published
"""
