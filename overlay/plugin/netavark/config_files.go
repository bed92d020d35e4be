package netavark

import (
	"cmp"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/heddle-net/heddle/overlay/plugin"
)

const (
	vendorConfig = "/usr/share/containers/containers.conf"
	adminConfig  = "/etc/containers/containers.conf"
)

// configFiles returns the files of containers.conf(5) that mention a key, in the order in which Podman
// reads them. isPodman6 is slow, so it is called only if the answer matters.
func configFiles(p plugin.Process, key string, isPodman6 func() bool) []string {
	relevant := func(files ...string) []string {
		files = append(files, p.Env("CONTAINERS_CONF_OVERRIDE"))
		return slices.DeleteFunc(files, func(name string) bool { return !strings.Contains(readFile(p, name), key) })
	}
	if only := p.Env("CONTAINERS_CONF"); only != "" {
		return relevant(only)
	}

	userDir := cmp.Or(p.Env("XDG_CONFIG_HOME"), path.Join(cmp.Or(p.Env("HOME"), "/root"), ".config"))
	userConfig := path.Join(userDir, "containers/containers.conf")
	v5, v6 := relevant(podman5Files(p, userConfig)...), relevant(podman6Files(p, userConfig)...)
	if !slices.Equal(v5, v6) && isPodman6() {
		return v6
	}
	return v5
}

func podman5Files(p plugin.Process, userConfig string) []string {
	return slices.Concat(
		[]string{vendorConfig, adminConfig}, dropIns(p, adminConfig+".d"),
		[]string{userConfig}, dropIns(p, userConfig+".d"))
}

// podman6Files follows containers-config(5): one main file, and then the drop-ins of all directories
// by name. A drop-in hides those of the same name in earlier directories.
func podman6Files(p plugin.Process, userConfig string) (files []string) {
	for _, name := range []string{userConfig, adminConfig, vendorConfig} {
		if _, err := fs.Stat(p.Root, strings.TrimPrefix(name, "/")); err == nil {
			files = append(files, name)
			break
		}
	}

	byName := map[string]string{}
	for _, dir := range []string{
		vendorConfig + ".d", "/usr/share/containers/containers.rootful.conf.d",
		adminConfig + ".d", "/etc/containers/containers.rootful.conf.d",
		userConfig + ".d",
	} {
		for _, name := range dropIns(p, dir) {
			byName[path.Base(name)] = name
		}
	}
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		files = append(files, byName[name])
	}
	return files
}

func dropIns(p plugin.Process, dir string) (files []string) {
	entries, _ := fs.ReadDir(p.Root, strings.TrimPrefix(dir, "/"))
	for _, entry := range entries {
		if !entry.IsDir() && strings.HasSuffix(entry.Name(), ".conf") {
			files = append(files, path.Join("/", dir, entry.Name()))
		}
	}
	return files
}
