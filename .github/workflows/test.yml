name: Run a test command

on:
  workflow_call:
    inputs:
      command:
        type: string
        required: true

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    # The tests unpack Debian 12 packages. They mount disks and start a Docker engine, which needs
    # privileges and temporary directories that are not on the container's overlay.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --shm-size 2g --volume /tmp --volume /var/tmp
      volumes:
        - /usr/local/lib/android:/unused/android
        - /usr/share/dotnet:/unused/dotnet
    steps:
      # A runner is only promised 14 GB of free space. This suite moves gigabytes between members.
      - name: Free disk space
        if: contains(inputs.command, 'migration')
        run: find /unused -mindepth 2 -delete
      # The upgrade tests build earlier releases from their commits.
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-go@v5
        with:
          go-version-file: integration/clients/go/go.mod
          cache: false
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      # Debian 12 has older versions of these. The packaged Maven only fetches the current one.
      - name: Install Python, Java and Maven
        run: |
          micromamba create --quiet --yes --prefix /opt/tools --channel conda-forge \
              "python=$(cat .python-version)" openjdk=25 maven
          export JAVA_HOME=/opt/tools/lib/jvm
          /opt/tools/bin/mvn --quiet dependency:unpack -DoutputDirectory=/opt \
              -Dartifact=org.apache.maven:apache-maven:3.10.3:tar.gz:bin -DmarkersDirectory=/tmp/markers
          mkdir /opt/python
          ln -s /opt/tools/bin/python3 /opt/python/
          echo "JAVA_HOME=$JAVA_HOME" >> "$GITHUB_ENV"
          printf '%s\n' /opt/python "$JAVA_HOME/bin" /opt/apache-maven-3.10.3/bin >> "$GITHUB_PATH"
      - name: Prepare the machine
        run: |
          apt-get update -qq
          rustup component add clippy rustfmt
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # Docker, the kubelet and the memory limit test create cgroups. A cgroup can only delegate its
      # controllers while it has no processes of its own.
      - name: Delegate the cgroup controllers
        run: |
          cd /sys/fs/cgroup
          mkdir job
          while read -r process; do echo "$process" > job/cgroup.procs; done < cgroup.procs
          echo +cpu +cpuset +hugetlb +io +memory +pids > cgroup.subtree_control
      - run: ${{ inputs.command }}
