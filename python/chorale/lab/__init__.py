"""The runner of experiments, with its options, statistics and tables. A study is an experiment."""
