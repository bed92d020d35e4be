# shellcheck shell=sh
# Functions that install the system's packages, and that download Debian's on Debian or Ubuntu, whatever the system's own
# sources are. DEBIAN_MIRROR selects a mirror, and DEBIAN_ARCHIVE the server for the suites that have left it.
keyring=/usr/share/keyrings/debian-archive-keyring.gpg

# enabled_units omits ufw, whose unit does nothing before `ufw enable`, and must not be missing afterwards.
enabled_units() { systemctl list-unit-files --state=enabled --no-legend 2>/dev/null | awk '$1 != "ufw.service" { print $1 }'; }

# apt_install PACKAGE... installs packages whose services, and those of their dependencies, start neither now nor at boot.
# Maintainer scripts start them through two programs, which dpkg's PATH hides. A policy-rc.d could outlive this script.
apt_install() (
	stubs=$(mktemp -d)
	ln -s /bin/true "$stubs/deb-systemd-invoke"
	ln -s /bin/true "$stubs/invoke-rc.d"
	enabled=$(enabled_units)
	trap 'rm -r "$stubs"; [ -z "$enabled" ] || enabled_units | grep -vxF "$enabled" | xargs -r systemctl -q disable' EXIT
	trap 'exit 1' HUP INT TERM
	DEBIAN_FRONTEND=noninteractive apt-get -qq -o DPkg::Lock::Timeout=600 -o DPkg::Path="$stubs:/usr/sbin:/usr/bin:/sbin:/bin" \
		install -y --no-install-recommends "$@" >/dev/null
)

# system_mirror LABEL prints the system's mirror of an archive, if it has one.
system_mirror() {
	# shellcheck disable=SC2016
	apt-get indextargets --format '$(REPO_URI)' "Label: $1" | head -n 1
}

# has_suite URL SUITE
has_suite() {
	rm -f "$apt_dir/Release"
	/usr/lib/apt/apt-helper -o APT::Sandbox::User=root download-file "${1%/}/dists/$2/Release" "$apt_dir/Release" >/dev/null 2>&1
}

# debian_source SUITE prints a line of sources.list. A suite moves to the archive when its support ends.
# Neither there nor in a snapshot is its signature renewed.
debian_source() {
	case $1 in
	*-security) mirror=$(system_mirror Debian-Security) directory=debian-security ;;
	*) mirror=${DEBIAN_MIRROR:-$(system_mirror Debian)} directory=debian ;;
	esac
	mirror=${mirror:-http://deb.debian.org/$directory} archive=${DEBIAN_ARCHIVE:-http://archive.debian.org}/$directory
	has_suite "$mirror" "$1" || ! has_suite "$archive" "$1" || mirror=$archive
	case $mirror in
	"$archive" | */archive/debian/*) echo "deb [signed-by=$keyring check-valid-until=no] $mirror $1 main" ;;
	*) echo "deb [signed-by=$keyring] $mirror $1 main" ;;
	esac
}

# use_debian DIRECTORY ARCHITECTURE SUITE... prepares debian_apt, which keeps its files in the directory.
# The system's package lists and installed packages play no part.
use_debian() {
	apt_dir=$1 apt_arch=$2
	shift 2
	[ -n "$(system_mirror Debian)" ] || apt-get -qq update >&2 # a container image has no lists
	if [ ! -e $keyring ]; then
		echo "Installing with apt-get: debian-archive-keyring" >&2
		apt_install debian-archive-keyring
	fi

	mkdir -p "$apt_dir/lists/partial" "$apt_dir/archives/partial" "$apt_dir/empty"
	: >"$apt_dir/status"
	for suite; do debian_source "$suite"; done >"$apt_dir/sources.list"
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
