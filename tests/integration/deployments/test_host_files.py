"""Tests of writing a rendered folder, which keeps secrets private and never overwrites a user's files."""

from __future__ import annotations

from pathlib import Path

import pytest
from small_deployment import three_hosts

from rmqkit.deployments.cluster_yaml import load_deployment
from rmqkit.deployments.host_files import CHECKSUM_FILE, deployment_files, write_folder
from rmqkit.deployments.kubernetes.manifests import kubernetes_files
from rmqkit.errors import SpecError, UsageError

FILES = {"a/.env": "A=1\n", "a/group.yaml": "services: {}\n", "b/group/.env": "B=1\n"}


def content(folder: Path) -> dict[str, str]:
    return {
        path.relative_to(folder).as_posix(): path.read_text(encoding="utf-8")
        for path in folder.rglob("*")
        if path.is_file() and path.name != CHECKSUM_FILE
    }


def test_a_folder_contains_the_files_and_can_be_rendered_again(tmp_path: Path) -> None:
    for _ in range(2):
        write_folder(tmp_path / "deploy", FILES)
        assert content(tmp_path / "deploy") == FILES


def test_env_files_are_readable_by_their_owner_only(tmp_path: Path) -> None:
    write_folder(tmp_path, FILES)
    assert (tmp_path / "a/.env").stat().st_mode & 0o777 == 0o600
    assert (tmp_path / "a/group.yaml").stat().st_mode & 0o777 == 0o644
    (tmp_path / "a/.env").chmod(0o644)
    write_folder(tmp_path, FILES)
    assert (tmp_path / "a/.env").stat().st_mode & 0o777 == 0o600


def test_a_changed_specification_updates_and_removes_rendered_files(tmp_path: Path) -> None:
    write_folder(tmp_path, FILES)
    write_folder(tmp_path, {"a/.env": "A=2\n"})
    assert content(tmp_path) == {"a/.env": "A=2\n"}
    assert not (tmp_path / "b").exists()


@pytest.mark.parametrize(
    ("path", "text"), [("a/.env", "A=mine\n"), ("notes.txt", "mine\n"), ("b/.env.local", "mine\n")]
)
def test_edited_and_foreign_files_are_not_overwritten(tmp_path: Path, path: str, text: str) -> None:
    write_folder(tmp_path, FILES)
    (tmp_path / path).write_text(text, encoding="utf-8")
    before = content(tmp_path)
    with pytest.raises(UsageError, match="1 file") as caught:
        write_folder(tmp_path, FILES | {"a/.env": "A=3\n"})
    assert path in "\n".join(caught.value.details)
    assert content(tmp_path) == before


def test_force_only_overwrites_rendered_files(tmp_path: Path) -> None:
    (tmp_path / "a").mkdir()
    (tmp_path / "a/.env").write_text("A=mine\n", encoding="utf-8")
    (tmp_path / "notes.txt").write_text("mine\n", encoding="utf-8")
    with pytest.raises(UsageError):
        write_folder(tmp_path, FILES)
    write_folder(tmp_path, FILES, force=True)
    assert content(tmp_path) == FILES | {"notes.txt": "mine\n"}


def test_a_link_is_not_followed(tmp_path: Path) -> None:
    own_file = tmp_path / "mine.txt"
    own_file.write_text("mine\n", encoding="utf-8")
    out = tmp_path / "deploy"
    (out / "a").mkdir(parents=True)
    (out / "a/.env").symlink_to(own_file)
    with pytest.raises(UsageError):
        write_folder(out, FILES)
    write_folder(out, FILES, force=True)
    assert own_file.read_text(encoding="utf-8") == "mine\n"
    assert not (out / "a/.env").is_symlink()


def test_a_folder_that_cannot_be_created_is_reported() -> None:
    with pytest.raises(UsageError, match=r"/proc/deploy cannot be written to: No such file or directory"):
        write_folder(Path("/proc/deploy"), FILES)


def test_force_replaces_links_to_folders_and_to_the_record(tmp_path: Path) -> None:
    out, mine = tmp_path / "deploy", tmp_path / "mine"
    out.mkdir()
    mine.mkdir()
    (out / "a").symlink_to(mine)
    for name in (CHECKSUM_FILE, f"{CHECKSUM_FILE}.unfinished"):
        (out / name).symlink_to(mine / name)
    write_folder(out, FILES, force=True)
    assert (content(out), list(mine.iterdir())) == (FILES, [])


@pytest.mark.parametrize("text", ["[]", "5", '{"a/.env": []}', "[" * 100_000], ids=lambda text: text[:15])
def test_an_invalid_record_counts_as_none(tmp_path: Path, text: str) -> None:
    write_folder(tmp_path, FILES)
    (tmp_path / CHECKSUM_FILE).write_text(text)
    with pytest.raises(UsageError, match="1 file that rmqkit did not render"):
        write_folder(tmp_path, FILES | {"a/.env": "A=2\n"})


@pytest.mark.parametrize(
    "setting",
    [
        'brokers: {java_opts: "-Djavax.net.ssl.keyStorePassword=made-up-pw"}',
        'nameservers: {java_opts: "-Dproxy=http://alice:made-up-pw@proxy"}',
        'brokers: {java_opts: "-javaagent:/a.jar=user=me,api_token=made-up-pw"}',
        "brokers: {config: {objectStoreSecretKey: made-up-pw}}",
        'brokers: {config: {metricsGrpcExporterTarget: "https://alice:made-up-pw@collector"}}',
    ],
)
def test_no_password_is_in_a_file_that_others_can_read(tmp_path: Path, setting: str) -> None:
    plan = load_deployment(f"{three_hosts()}{setting}\n", source="cluster.yaml")
    write_folder(tmp_path, deployment_files(plan))
    modes = {(tmp_path / name).stat().st_mode & 0o777 for name, text in content(tmp_path).items() if "made-up" in text}
    assert modes == {0o600}
    with pytest.raises(SpecError, match="contains a password") as caught:
        kubernetes_files(plan)
    assert "made-up" not in str(caught.value)


def test_a_host_cannot_have_a_limited_store() -> None:
    with pytest.raises(SpecError, match="creates disks only for local clusters"):
        load_deployment(three_hosts().replace("8g}", '8g, store: "limited:1g"}'), source="cluster.yaml")
