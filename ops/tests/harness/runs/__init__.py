"""The runner of `.ci/full`: the verdict, the search and publishing."""
