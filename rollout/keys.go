package rollout

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/heddle-net/heddle/internal/composelabel"
)

// This file explains a change that Compose has found. Compose keeps only a hash of the earlier settings, so the
// file is compared with the container. No decision depends on the result.

type settings = map[string]json.RawMessage

// plainKeys maps Compose's keys to the fields of Config or HostConfig that have the same value.
var plainKeys = map[string]string{
	"command": "Cmd", "entrypoint": "Entrypoint", "user": "User", "working_dir": "WorkingDir", "stop_signal": "StopSignal",
	"tty": "Tty", "stdin_open": "OpenStdin", "init": "Init", "privileged": "Privileged",
	"read_only": "ReadonlyRootfs", "dns": "Dns", "dns_search": "DnsSearch", "sysctls": "Sysctls", "group_add": "GroupAdd",
	"cpu_shares": "CpuShares", "cpuset": "CpusetCpus", "cap_add": "CapAdd", "cap_drop": "CapDrop",
	"healthcheck.test": "Healthcheck.Test", "healthcheck.retries": "Healthcheck.Retries",
}

// differingKeys compares a service's settings with a container. image has the defaults that the container got,
// or is nil if they are unknown.
func differingKeys(file settings, actual definition, image settings) (keys []string) {
	all := maps.Clone(actual.Config)
	maps.Copy(all, actual.HostConfig)
	compare := func(key, wanted, name string) {
		got := textAt(all, name)
		inherits := wanted == "" && (got == textAt(image, name) || image == nil && textAt(actual.Config, name) != "")
		if got != wanted && !inherits {
			keys = append(keys, key)
		}
	}

	for key, name := range plainKeys {
		if key != "healthcheck.test" || textAt(file, "healthcheck.disable") == "" {
			compare(key, textAt(file, key), name)
		}
	}
	for key, name := range map[string]string{"interval": "Interval", "timeout": "Timeout", "start_period": "StartPeriod"} {
		compare("healthcheck."+key, durationIn(time.Nanosecond, textAt(file, "healthcheck."+key)), "Healthcheck."+name)
	}
	for key, name := range map[string]string{
		"hostname": "Hostname", "domainname": "Domainname", "shm_size": "ShmSize", "logging.driver": "LogConfig.Type",
	} {
		compare(key, cmp.Or(textAt(file, key), textAt(all, name)), name) // Docker has defaults for these
	}

	cpus, _ := strconv.ParseFloat(cmp.Or(textAt(file, "deploy.resources.limits.cpus"), textAt(file, "cpus")), 64)
	if math.Abs(cpus-field[float64](all, "NanoCpus")/1e9) > 1e-4 {
		keys = append(keys, "cpus")
	}
	compare("mem_limit", cmp.Or(textAt(file, "deploy.resources.limits.memory"), textAt(file, "mem_limit")), "Memory")
	if grace := textAt(file, "stop_grace_period"); grace != "" {
		compare("stop_grace_period", durationIn(time.Second, grace), "StopTimeout")
	}
	if policy, _, _ := strings.Cut(textAt(file, "restart"), ":"); textAt(file, "deploy.restart_policy") == "" {
		if cmp.Or(policy, "no") != cmp.Or(textAt(all, "RestartPolicy.Name"), "no") {
			keys = append(keys, "restart")
		}
	}
	if !slices.Equal(wantedPorts(file), actualPorts(all)) {
		keys = append(keys, "ports")
	}

	keys = append(keys, differingEntries("environment", file, variablesOf(all), variablesOf(image))...)
	keys = append(keys, differingEntries("labels", file, labelsOf(all), labelsOf(image))...)
	slices.Sort(keys)
	return keys
}

// textAt returns the value at a path such as a.b in a form that can be compared, and "" for a zero value.
func textAt(s settings, keys string) string {
	key, rest, isNested := strings.Cut(keys, ".")
	if isNested {
		return textAt(field[settings](s, key), rest)
	}
	if strings.HasPrefix(strings.ToLower(key), "cap") { // Docker sorts capabilities, and adds a prefix
		names := strings.Fields(strings.ReplaceAll(strings.ToUpper(strings.Join(field[[]string](s, key), " ")), "CAP_", ""))
		return strings.Join(slices.Sorted(slices.Values(names)), " ")
	}

	switch value := field[any](s, key); {
	case slices.Contains([]string{"<nil>", "false", "0", "[]", "map[]"}, fmt.Sprint(value)):
		return ""
	case field[float64](s, key) != 0:
		return string(s[key])
	default:
		return fmt.Sprint(value)
	}
}

func durationIn(unit time.Duration, text string) string {
	if d, _ := time.ParseDuration(text); d >= unit {
		return fmt.Sprint(int64(d / unit))
	}
	return ""
}

func wantedPorts(file settings) (ports []string) {
	for _, p := range field[[]settings](file, "ports") {
		ports = append(ports, fmt.Sprintf("%s:%s:%s/%s", textAt(p, "host_ip"), textAt(p, "published"), textAt(p, "target"), textAt(p, "protocol")))
	}
	return slices.Sorted(slices.Values(ports))
}

func actualPorts(hostConfig settings) (ports []string) {
	for target, bindings := range field[map[string][]settings](hostConfig, "PortBindings") {
		for _, b := range bindings {
			ports = append(ports, fmt.Sprintf("%s:%s:%s", textAt(b, "HostIp"), textAt(b, "HostPort"), target))
		}
	}
	return slices.Sorted(slices.Values(ports))
}

// variablesOf returns nil if config is.
func variablesOf(config settings) map[string]string {
	if config == nil {
		return nil
	}
	variables := map[string]string{}
	for _, entry := range field[[]string](config, "Env") {
		if name, value, isSet := strings.Cut(entry, "="); isSet {
			variables[name] = value
		}
	}
	return variables
}

// labelsOf omits Compose's own labels. It returns nil if config is.
func labelsOf(config settings) map[string]string {
	if config == nil {
		return nil
	}
	labels := map[string]string{}
	for key, value := range field[map[string]string](config, "Labels") {
		if !strings.HasPrefix(key, composelabel.Prefix) {
			labels[key] = value
		}
	}
	return labels
}

// differingEntries compares one of the file's maps. Without defaults, it cannot tell which entries were removed.
func differingEntries(key string, file settings, actual, defaults map[string]string) (keys []string) {
	wanted := field[map[string]*string](file, key)
	for name, value := range wanted {
		if got, isSet := actual[name]; value != nil && (!isSet || got != *value) {
			keys = append(keys, key+"."+name)
		}
	}
	for name, got := range actual {
		if inherited, isSet := defaults[name]; wanted[name] == nil && defaults != nil && (!isSet || got != inherited) {
			keys = append(keys, key+"."+name)
		}
	}
	return keys
}

var anonymousVolume = regexp.MustCompile(`^[0-9a-f]{64}$`)

// differingAttachments compares the service's volumes and networks with a container's.
func (s *service) differingAttachments(actual definition) (keys []string) {
	wanted, writable := s.Mounted(), s.Storage()
	for _, b := range s.Binds() {
		wanted[b.Target] = path.Clean(b.Source)
	}
	mountsDiffer := false
	for _, m := range actual.Mounts {
		if _, isSent := s.sent[m.Destination]; isSent && m.Type == "bind" {
			wanted[m.Destination] = m.Source // changedFile compares the content
		}
		source, isWanted := wanted[m.Destination]
		delete(wanted, m.Destination)
		isImplied := !isWanted && (!m.isStorage() || anonymousVolume.MatchString(m.Name) || len(s.VolumesFrom) > 0)
		hasOtherMode := m.RW != (writable[m.Destination] != "") && path.Ext(source) != ".sock"
		mountsDiffer = mountsDiffer || !isImplied && (source != m.origin() || hasOtherMode)
	}
	if mountsDiffer || len(wanted) > 0 {
		keys = append(keys, "volumes")
	}

	networksDiffer := s.NetworkMode == "" && len(s.Networks) != len(actual.NetworkSettings.Networks)
	for key, a := range s.Networks {
		e, isConnected := actual.NetworkSettings.Networks[s.host.project.Networks[key].Name]
		var options map[string]string
		var aliases []string
		_, _ = json.Unmarshal(e.DriverOpts, &options), json.Unmarshal(e.Aliases, &aliases) // either may be absent
		lacksAlias := slices.ContainsFunc(a.Aliases, func(name string) bool { return !slices.Contains(aliases, name) })
		networksDiffer = networksDiffer || !isConnected || lacksAlias || !maps.Equal(options, a.DriverOpts)
	}
	if networksDiffer {
		keys = append(keys, "networks")
	}
	return keys
}
