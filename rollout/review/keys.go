package review

import (
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/rollout/compose"
)

// effect says what becomes of a key of the Compose specification in a rollout.
type effect int

const (
	unknown     effect = iota // it is newer than this table
	perHost                   // Compose or Docker applies it on each host, which is all that it can mean
	onClient                  // Compose resolves it into other keys, or only its other commands use it
	acrossHosts               // the rollout applies it, or refuses it
	examined                  // this package reports where it does not take effect
	swarmOnly                 // Compose ignores it
	unsupported               // Compose fails when it creates the container
	notRun                    // a rollout does not start it
	group                     // each of its keys has an effect of its own
)

// hookPattern is the entry of keys for a pre_start hook, whose other keys are those of a service.
const hookPattern = "services.*.pre_start"

// keys lists every key of the specification under its parent, in which * stands for a name. A key that is not a
// parent has the same effect for everything in it.
var keys = map[string]map[effect]string{
	"": {
		onClient: "include name version",
		perHost:  "models",
		notRun:   "jobs",
		group:    "configs networks secrets services volumes",
	},
	"services.*": {
		perHost: `annotations blkio_config cap_add cap_drop cgroup cgroup_parent cpu_count cpu_percent cpu_period cpu_quota
			cpu_rt_period cpu_rt_runtime cpu_shares cpus cpuset credential_spec device_cgroup_rules devices dns dns_opt dns_search
			domainname expose gpus group_add init isolation logging mem_limit mem_reservation mem_swappiness memswap_limit models
			oom_kill_disable oom_score_adj pids_limit platform post_start pre_stop privileged read_only runtime scale
			security_opt shm_size stdin_open stop_grace_period stop_signal storage_opt sysctls tmpfs tty ulimits umask user userns_mode
			uts working_dir`,
		onClient: "attach develop env_file extends label_file profiles",
		acrossHosts: `build configs container_name depends_on healthcheck image ipc pid provider pull_policy pull_refresh_after
			secrets volumes_from`,
		examined: `command entrypoint environment external_links extra_hosts hostname labels links mac_address network_mode ports
			restart use_api_socket volumes`,
		group: "deploy networks pre_start",
	},
	hookPattern: {perHost: "per_replica"},
	"services.*.networks.*": {
		perHost:  "driver_opts gw_priority interface_name link_local_ips priority",
		examined: "aliases ipv4_address ipv6_address mac_address use_service_name_alias",
	},
	"services.*.deploy": {
		examined:  "labels mode replicas",
		swarmOnly: "endpoint_mode rollback_config",
		group:     "placement resources restart_policy update_config",
	},
	"services.*.deploy.placement":              {examined: "constraints max_replicas_per_node", swarmOnly: "preferences"},
	"services.*.deploy.resources":              {perHost: "limits", group: "reservations"},
	"services.*.deploy.resources.reservations": {perHost: "devices memory", swarmOnly: "cpus generic_resources"},
	"services.*.deploy.restart_policy":         {examined: "condition max_attempts", swarmOnly: "delay window"},
	"services.*.deploy.update_config":          {acrossHosts: "monitor order", swarmOnly: "delay failure_action max_failure_ratio parallelism"},

	"networks.*": {perHost: "attachable enable_ipv4 enable_ipv6 internal ipam labels", examined: "driver driver_opts external name"},
	"volumes.*":  {perHost: "labels", examined: "driver driver_opts external name"},
	"configs.*":  {acrossHosts: "content environment file", onClient: "labels name", unsupported: "external template_driver"},
	"secrets.*":  {acrossHosts: "environment file", onClient: "labels name", unsupported: "driver driver_opts external template_driver"},
}

// harmless are the values of ignored keys that describe what a rollout does anyway.
var harmless = map[string]string{"endpoint_mode": "dnsrr"}

func effectOf(parent, key string) effect {
	for e, names := range keys[parent] {
		if slices.Contains(strings.Fields(names), key) {
			return e
		}
	}
	if rest, isInHook := strings.CutPrefix(parent, hookPattern); isInHook {
		return effectOf("services.*"+rest, key)
	}
	return unknown
}

// walk visits each key of a model that is not a group. pattern is the entry of keys for the value at path.
func walk(value any, pattern string, path []string, visit func(path []string, e effect, value any)) {
	mapping, _ := value.(map[string]any)
	for _, key := range slices.Sorted(maps.Keys(mapping)) {
		inner := append(slices.Clone(path), key)
		switch e := effectOf(pattern, key); {
		case keys[pattern] == nil && keys[strings.Replace(pattern, hookPattern, "services.*", 1)] == nil:
			walk(mapping[key], pattern+".*", inner, visit)
		case pattern+"."+key == hookPattern:
			hooks, _ := mapping[key].([]any)
			for i, hook := range hooks {
				walk(ownKeys(hook, mapping), hookPattern, append(inner, strconv.Itoa(i)), visit)
			}
		case e == group:
			walk(mapping[key], strings.TrimPrefix(pattern+"."+key, "."), inner, visit)
		case !strings.HasPrefix(key, "x-") && mapping[key] != nil && mapping[key] != false && text(mapping[key]) != harmless[key]:
			visit(inner, e, mapping[key])
		}
	}
}

// ownKeys omits the settings that Compose has copied from a service into its hook.
func ownKeys(hook any, service map[string]any) map[string]any {
	settings, _ := hook.(map[string]any)
	own := maps.Clone(settings)
	maps.DeleteFunc(own, func(key string, value any) bool { return reflect.DeepEqual(value, service[key]) })
	return own
}

var swarmTemplate = regexp.MustCompile(`\{\{[^}]*\.(Node|Service|Task)\.`)

// checkKeys reports the keys that take no effect, whatever the hosts are.
func (r *review) checkKeys() {
	ignored := map[string][]string{}
	walk(r.Project.Model, "", nil, func(path []string, e effect, value any) {
		name := strings.Join(path, ".")
		switch {
		case len(path) > 1 && !r.isInUse(path[0], path[1]):
		case e == swarmOnly && r.Stack != nil && path[len(path)-1] == "endpoint_mode":
		case e == swarmOnly:
			ignored[path[1]] = append(ignored[path[1]], strings.Join(path[2:], "."))
			r.edit(compose.Fix{Path: path, Value: compose.Remove{}})
		case e == unsupported:
			r.refuseSource(path)
		case e == notRun:
			r.report(Note, name, "a rollout does not run top-level jobs; use `docker compose` on a host")
		case e == unknown && len(r.hosts) > 1:
			r.report(Note, name, "this version of heddle does not know that key, so Compose applies it on each host separately")
		case e == examined && slices.ContainsFunc(entries(value), swarmTemplate.MatchString):
			r.report(Note, name, "only Swarm fills in templates such as {{.Node.Hostname}}; write the value itself")
		}
	})

	for _, name := range slices.Sorted(maps.Keys(ignored)) {
		r.report(Note, name, "only Swarm applies %s; remove that", strings.Join(ignored[name], ", "))
	}
}

// isInUse reports whether the rollout depends on a service, a config or a secret.
func (r *review) isInUse(section, name string) bool {
	if section == "services" {
		return r.Services[name].IsSelected && r.Services[name].Replicas() > 0
	}
	isSource := section == "configs" || section == "secrets"
	return !isSource || slices.ContainsFunc(r.selected(), func(s *Service) bool {
		references, _ := r.setting(s, section).([]any)
		hooks, _ := r.setting(s, "pre_start").([]any)
		for _, hook := range hooks {
			own, _ := at(hook, section).([]any)
			references = slices.Concat(references, own)
		}
		return slices.ContainsFunc(references, func(reference any) bool { return at(reference, "source") == name })
	})
}

// refuseSource refuses a key of a config or secret.
func (r *review) refuseSource(path []string) {
	source, key := path[:2], path[2]
	if key == "driver_opts" { // they are ignored without a driver
		return
	}
	if key == "template_driver" {
		r.report(Refusal, strings.Join(source, "."), "cannot use template_driver, which only Swarm has; remove it, and write the values into the file")
		r.edit(compose.Fix{Path: path, Value: compose.Remove{}})
		return
	}
	file := "./" + strings.Join(source, "/")
	r.report(Refusal, strings.Join(source, "."), "cannot use `%s`, which only Swarm has; put the content into %s, which a rollout sends to the hosts", key, file)
	r.edit(compose.Fix{Path: source, Value: compose.Replace{Value: map[string]string{"file": file}}})
}
