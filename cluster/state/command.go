package state

import (
	"reflect"
	"slices"

	"github.com/heddle-net/heddle/overlay"
)

// Command is a change to the state. [Encode] turns it into a Raft log entry. Its fields are part of
// the "command" format.
type Command interface {
	// apply changes the state, or returns an error and leaves it unchanged. index is the entry's
	// log index.
	apply(t *tables, index uint64) (ref, error)
}

// kind describes one type of command.
type kind struct {
	name      string // stored in the log; part of the "command" format
	body      Command
	result    func(*tables, ref) (any, error) // builds Apply's result from the current rows
	level     int                             // feature level that introduced it (see [Level])
	operation string                          // the operation, for error messages
}

// commands lists all command types. To add one, define its type with an apply method and add a row
// here. Its level is [Level], which every release that adds commands or fields first raises by one.
// Fields added to an existing command are declared by its requirements method (see [extended]).
// Authorization happens before a command is proposed, in the RPC route tables.
var commands = []kind{
	{"init", Init{}, nodeResult, 1, ""},
	{"join", Join{}, nodeResult, 1, ""},
	{"set-role", SetRole{}, nodeResult, 1, ""},
	{"set-availability", SetAvailability{}, nodeResult, 1, ""},
	{"update-node", UpdateNode{}, nodeResult, 1, ""},
	{"remove-node", RemoveNode{}, removalResult, 1, ""},
	{"acknowledge-removal", Unfence{}, removalResult, 2, "freeing the addresses of a removed node"},

	{"create-token", CreateToken{}, tokenResult, 1, ""},
	{"revoke-token", RevokeToken{}, tokenResult, 1, ""},
	{"rotate-tokens", RotateTokens{}, tokenResult, 1, ""},

	{"create-network", CreateNetwork{}, networkResult, 1, ""},
	{"update-network", UpdateNetwork{}, networkResult, 2, "updating a network"},
	{"remove-network", RemoveNetwork{}, removedNetwork, 1, ""},
	{"set-policy", SetPolicy{}, networkResult, overlay.NetworkPolicyLevel, overlay.SettingNetworkPolicy},
	{"grant", GrantLease{}, grantResult, 1, ""},
	{"release", ReleaseAddresses{}, grantResult, 2, "releasing leased addresses"},

	{"create-service", CreateService{}, serviceResult, 4, "creating or changing a service"},
	{"update-service", UpdateService{}, serviceResult, 4, "creating or changing a service"},
	{"remove-service", RemoveService{}, removedService, 4, "creating or changing a service"},

	{"update-params", UpdateParams{}, paramsResult, 2, "adding an address pool"},
	{"set-level", SetLevel{}, levelResult, 1, ""},
	{"rotate-gossip-key", RotateGossipKey{}, keysResult, 6, "rotating the gossip key"},
	{"rotate-signing-key", RotateSigningKey{}, keysResult, 7, "rotating the signing key"},
	{"rotate-ca", RotateCA{}, keysResult, 7, "rotating the CA"},

	{"learn", Learn{}, nodeResult, 7, "merging a node's state from an earlier epoch"},

	{"set-unlock-key", SetUnlockKey{}, lockResult, 7, "enabling autolock"},

	{"create-floating", CreateFloating{}, floatingResult, 9, "creating a floating IP"},
	{"remove-floating", RemoveFloating{}, floatingResult, 9, "removing a floating IP"},

	{"create-egress-ip", CreateEgressIP{}, egressIPResult, overlay.EgressIPLevel, overlay.CreatingEgressIP},
	{"remove-egress-ip", RemoveEgressIP{}, egressIPResult, overlay.EgressIPLevel, "removing an egress IP"},

	// The name "recover" is reserved.
}

// kindOf returns the command's row in commands. Every command type has one.
func kindOf(c Command) kind {
	of := reflect.TypeOf(c)
	return commands[slices.IndexFunc(commands, func(k kind) bool {
		return reflect.TypeOf(k.body) == of
	})]
}

// kindNamed returns the command type with the given name.
func kindNamed(name string) (kind, bool) {
	i := slices.IndexFunc(commands, func(k kind) bool { return k.name == name })
	if i < 0 {
		return kind{}, false
	}
	return commands[i], true
}

// decode parses a command of this kind.
func (k kind) decode(body []byte) (Command, error) {
	c := reflect.New(reflect.TypeOf(k.body))
	if err := decodeStrict(body, c.Interface()); err != nil {
		return nil, err
	}
	return c.Elem().Interface().(Command), nil
}
