// Package composelabel names the labels that Docker Compose gives to containers, networks and volumes.
package composelabel

// Prefix begins each of the labels.
const Prefix = "com.docker.compose."

// The labels. podman-compose sets Project and Service too.
const (
	Project     = Prefix + "project"
	Service     = Prefix + "service"
	Network     = Prefix + "network"
	OneOff      = Prefix + "oneoff" // "True" for a container of `docker compose run`
	Number      = Prefix + "container-number"
	ConfigHash  = Prefix + "config-hash" // by which Compose detects that a definition has changed
	Image       = Prefix + "image"
	Hook        = Prefix + "hook"
	ConfigFiles = Prefix + "project.config_files"
	WorkingDir  = Prefix + "project.working_dir"
	DependsOn   = Prefix + "depends_on"
	Version     = Prefix + "version" // only on the objects that Compose itself has created
)
