# shellcheck shell=sh
# Functions that download Debian's packages on Debian or Ubuntu, whatever the system's own sources are. Its package
# lists and installed packages play no part. DEBIAN_MIRROR selects a mirror.
keyring=/usr/share/keyrings/debian-archive-keyring.gpg

# system_mirror LABEL prints the system's mirror of an archive, if it has one.
system_mirror() {
	# shellcheck disable=SC2016
	apt-get indextargets --format '$(REPO_URI)' "Label: $1" | head -n 1
}

# use_debian DIRECTORY ARCHITECTURE SUITE... prepares debian_apt, which keeps its files in the directory.
use_debian() {
	apt_dir=$1 apt_arch=$2
	shift 2
	[ -n "$(system_mirror Debian)" ] || apt-get -qq update >&2 # a container image has no lists
	if [ ! -e $keyring ]; then
		echo "Installing with apt-get: debian-archive-keyring" >&2
		apt-get -qq -o DPkg::Lock::Timeout=600 install -y --no-install-recommends debian-archive-keyring >/dev/null
	fi

	mkdir -p "$apt_dir/lists/partial" "$apt_dir/archives/partial" "$apt_dir/empty"
	: >"$apt_dir/status"
	for suite; do
		case $suite in
		*-security) mirror=$(system_mirror Debian-Security) archive=debian-security ;;
		*) mirror=${DEBIAN_MIRROR:-$(system_mirror Debian)} archive=debian ;;
		esac
		echo "deb [signed-by=$keyring] ${mirror:-http://deb.debian.org/$archive} $suite main"
	done >"$apt_dir/sources.list"
	debian_apt update >&2
}

debian_apt() {
	apt-get -qq -o Dir::Etc::SourceList="$apt_dir/sources.list" -o Dir::Etc::SourceParts="$apt_dir/empty" \
		-o Dir::Etc::Preferences="$apt_dir/empty/none" -o Dir::Etc::PreferencesParts="$apt_dir/empty" -o APT::Default-Release= \
		-o Dir::Cache="$apt_dir" -o Dir::Cache::archives=archives -o Dir::State::Lists="$apt_dir/lists" \
		-o Dir::State::status="$apt_dir/status" -o Dir::State::extended_states="$apt_dir/states" \
		-o APT::Architecture="$apt_arch" -o APT::Architectures="$apt_arch" -o APT::Sandbox::User=root -o Debug::NoLocking=1 \
		-o Acquire::IndexTargets::deb::DEP-11::DefaultEnabled=false -o Acquire::IndexTargets::deb::CNF::DefaultEnabled=false "$@"
}
