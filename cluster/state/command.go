package state

import (
	"reflect"
	"slices"
)

// Command changes the state. [Encode] makes an entry of the log of it. Its fields are part of the
// format "command".
type Command interface {
	// apply changes the state, or refuses and leaves it as it is. The index is the entry's.
	apply(t *tables, index uint64) (ref, error)
}

// kind is a kind of command.
type kind struct {
	name   string // in the log: part of the format "command"
	body   Command
	answer func(*tables, ref) (any, error) // what Apply returns, read from the rows as they are
	level  int                             // the feature level with which it came in (see [Level])
	doing  string                          // what waits for that level, for people
}

// commands are all kinds of command. To add one, add a row here, and its type with its apply. Its
// level is [Level], which each release with new commands or fields raises by one first. Fields that
// a command got later are named by its method later (see [grown]). Who may ask for it is judged
// before it is proposed, by the tables of the API's calls.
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
	{"grant", GrantLease{}, grantResult, 1, ""},
	{"release", ReleaseAddresses{}, grantResult, 2, "giving addresses of a lease back"},

	{"create-service", CreateService{}, serviceResult, 4, "making or changing a service"},
	{"update-service", UpdateService{}, serviceResult, 4, "making or changing a service"},
	{"remove-service", RemoveService{}, removedService, 4, "making or changing a service"},

	{"update-params", UpdateParams{}, paramsResult, 2, "adding an address pool"},
	{"set-level", SetLevel{}, levelResult, 1, ""},
	{"rotate-gossip-key", RotateGossipKey{}, keysResult, 6, "replacing the gossip key"},
	{"rotate-signing-key", RotateSigningKey{}, keysResult, 7, "replacing the signing key"},
	{"rotate-ca", RotateCA{}, keysResult, 7, "replacing the CA"},

	{"learn", Learn{}, nodeResult, 7, "taking over what a node knows of an earlier epoch"},

	{"set-unlock-key", SetUnlockKey{}, lockResult, 7, "locking the managers' disks"},

	{"create-floating", CreateFloating{}, floatingResult, 9, "making a floating address"},
	{"remove-floating", RemoveFloating{}, floatingResult, 9, "removing a floating address"},

	// Reserved, so that no other command takes its name: recover.
}

// kindOf is the command's row of the table, which each type of command has.
func kindOf(c Command) kind {
	of := reflect.TypeOf(c)
	return commands[slices.IndexFunc(commands, func(k kind) bool {
		return reflect.TypeOf(k.body) == of
	})]
}

// kindNamed is the row with a name, if there is one.
func kindNamed(name string) (kind, bool) {
	i := slices.IndexFunc(commands, func(k kind) bool { return k.name == name })
	if i < 0 {
		return kind{}, false
	}
	return commands[i], true
}

// decode reads a command of this kind.
func (k kind) decode(body []byte) (Command, error) {
	c := reflect.New(reflect.TypeOf(k.body))
	if err := strict(body, c.Interface()); err != nil {
		return nil, err
	}
	return c.Elem().Interface().(Command), nil
}
