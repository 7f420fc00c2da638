"""Builds the image's last stage around LEASEHOLD_BIN, on a base of this machine's own programs, and runs its commands."""

import json
import re
import shutil
from pathlib import Path

from support import LEASEHOLD, REPOSITORY, has_limit, open_lab, per_user, run, wait


def write_base(root: Path) -> None:
    programs = ["/bin/sh", "/usr/bin/install", "/usr/bin/ln", "/usr/sbin/useradd"]
    for file in {*programs, *re.findall(r"(/\S+) \(0x", run("ldd", LEASEHOLD, *programs))}:
        (root / file[1:]).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(file, root / file[1:])
    (root / "etc").mkdir()
    (root / "etc/passwd").write_text("root:x:0:0::/:/bin/sh\n")
    (root / "etc/group").write_text("root:x:0:\n")


def main() -> None:
    with open_lab() as lab:
        lab.folder.chmod(0o755)
        buildah = ["buildah", "--storage-driver=vfs", f"--root={lab.folder}/storage", f"--runroot={lab.folder}/run"]
        write_base(Path("base"))
        Path("base/Dockerfile").write_text("FROM scratch\nCOPY . /\nENV PATH=/usr/local/bin:/usr/sbin:/usr/bin:/bin\n")
        Path("prebuilt/out").mkdir(parents=True)
        shutil.copy(LEASEHOLD, "prebuilt/out/leasehold")
        build = [*buildah, "build", "--isolation=chroot", "--format=docker", "--pull-never"]
        run(*build, "-t", "base", "base")
        arguments = ["--build-arg=RUNTIME_IMAGE=localhost/base", "--build-context=build=prebuilt"]
        run(*build, *arguments, "-t", "leasehold", "-f", REPOSITORY / "deploy/Dockerfile", "prebuilt")
        default = json.loads(run(*buildah, "inspect", "leasehold"))["Docker"]["config"]["Cmd"]
        Path("files/config").mkdir(parents=True)
        Path("files/config/edge.yaml").write_text(json.dumps(per_user(3)))
        Path("files/node.yaml").write_text("rules: /etc/leasehold/config\n")
        drop_in = "--env=RUNTIME_ROOT=/etc/leasehold --env=DEBUG_PORT=0 --env=GRPC_PORT=0"
        for name, port, flags, command in (
            ("node", 7600, "", default),
            ("no-command", 8080, drop_in, default),
            ("bin-ratelimit", 8082, f"{drop_in} --env=PORT=8082 --user=65534", ["/bin/ratelimit"]),
        ):
            container, volume = (
                run(*buildah, "from", "--pull-never", "leasehold").strip(),
                f"{lab.folder}/files:/etc/leasehold",
            )
            lab.spawn(
                name, *buildah, "run", "--isolation=chroot", "-v", volume, *flags.split(), container, "--", *command
            )
            wait(name, has_limit, f"127.0.0.1:{port}", 3)
            print("ok:", name)


if __name__ == "__main__":
    main()
