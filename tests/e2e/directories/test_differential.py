"""Random file and SQLite operations, compared with a plain directory. See also soak_files.py."""

import pytest

from harness.steps.differential import pair_of, run_seed

pytestmark = [pytest.mark.engines("sqlite"), pytest.mark.usefixtures("engine")]


@pytest.mark.soak
def test_the_app_sees_a_plain_directory_also_after_the_loss_of_the_writer(directory):
    with pair_of(directory, "writer") as pair:
        run_seed(pair, seed=0, rounds=1, steps=60)
