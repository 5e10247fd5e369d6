"""A YAML library reads back exactly what was written."""

from __future__ import annotations

from typing import Any

import yaml
from hypothesis import given, settings
from hypothesis import strategies as st

from rmqkit.cluster.spec.yaml_text import Node, yaml_text

text = st.text(alphabet=st.characters(exclude_categories=["Cs"]), max_size=20)
scalars = (
    st.none()
    | st.booleans()
    | st.integers()
    | text
    | st.sampled_from(["yes", "1", "0o7", "1e3", "~", "a: b", "- x", ".5"])
)
keys = st.text(alphabet=st.characters(exclude_categories=["Cs"]), min_size=1, max_size=8).filter(lambda k: k != "<<")
trees: st.SearchStrategy[Any] = st.dictionaries(
    keys,
    st.recursive(
        scalars,
        lambda inner: (
            st.lists(scalars | st.dictionaries(keys, inner, max_size=3), max_size=3)
            | st.dictionaries(keys, inner, max_size=3)
        ),
        max_leaves=12,
    ),
    max_size=4,
)


@given(tree=trees)
@settings(deadline=None)
def test_a_yaml_library_reads_back_the_same_values(tree: dict[str, Node]) -> None:
    assert (yaml.safe_load(yaml_text(tree)) or {}) == tree
