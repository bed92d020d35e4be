package chunk

import (
	"bytes"
	"slices"
	"sync"
	"time"

	"github.com/heddle-net/heddle/overlay"
)

const (
	lifetime       = 10 * time.Second // of a message, from its first chunk; senders give up earlier
	maxSenderBytes = 1 << 20
	maxTotalBytes  = 16 << 20
	messageBytes   = 2 << 10 // charged for each message in addition to its data
)

// Assembler collects the chunks of messages. At a limit it drops the oldest message of the sender
// that uses the most memory, whose chunks are then reported as lacking again. It is safe for
// concurrent use, and the zero value is ready to use.
type Assembler struct {
	mu       sync.Mutex
	messages map[key]*message
	accounts map[overlay.NodeID]*account
	size     int
}

// key identifies a message. Other nodes cannot guess its ID, so they cannot add chunks to it.
type key struct {
	from overlay.NodeID
	id   uint64
}

// account holds the messages that count towards one sender's limit.
type account struct {
	name     overlay.NodeID
	messages []*message // oldest first
	size     int
}

// message is a message that is being received. It is kept without its data once it is complete, so
// that a sender that is waiting for the acknowledgement need not send it again.
type message struct {
	key     key
	account *account
	count   int
	data    [][]byte // by index
	lacks   Set
	handled bool
	size    int
	expiry  *time.Timer
}

// Result is the state of a message after one of its chunks has arrived.
type Result struct {
	Message []byte // set only for the chunk that completes it
	Lacks   Set
	Handled bool // see MarkHandled
}

// Add adds a chunk from Decode and keeps its data. Senders that are not known to be members share
// one limit.
func (a *Assembler) Add(c Chunk, isMember bool) Result {
	a.mu.Lock()
	defer a.mu.Unlock()
	m := a.messages[key{from: c.From, id: c.ID}]
	if m == nil {
		m = a.begin(c, isMember)
	}
	if c.Count != m.count || !m.lacks.Has(c.Index) {
		return Result{Lacks: m.lacks, Handled: m.handled}
	}

	m.data[c.Index] = c.Data
	m.lacks &^= 1 << c.Index
	result := Result{Lacks: m.lacks}
	if m.lacks == 0 {
		result.Message = bytes.Join(m.data, nil)
		m.data = nil
		a.resize(m, messageBytes)
	} else {
		a.resize(m, m.size+len(c.Data))
	}

	a.enforceLimits(m.account)
	return result
}

// MarkHandled records that the caller has processed the message of a chunk. Until then, a duplicate
// must not be acknowledged.
func (a *Assembler) MarkHandled(c Chunk) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if m := a.messages[key{from: c.From, id: c.ID}]; m != nil && m.lacks == 0 {
		m.handled = true
	}
}

// begin adds an empty message. The caller must hold mu.
func (a *Assembler) begin(c Chunk, isMember bool) *message {
	if a.messages == nil {
		a.messages = map[key]*message{}
		a.accounts = map[overlay.NodeID]*account{}
	}

	var name overlay.NodeID
	if isMember {
		name = c.From
	}
	if a.accounts[name] == nil {
		a.accounts[name] = &account{name: name}
	}

	m := &message{
		key:     key{from: c.From, id: c.ID},
		account: a.accounts[name],
		count:   c.Count,
		data:    make([][]byte, c.Count),
		lacks:   All(c.Count),
	}
	m.expiry = time.AfterFunc(lifetime, func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		if a.messages[m.key] == m {
			a.drop(m)
		}
	})

	a.messages[m.key] = m
	m.account.messages = append(m.account.messages, m)
	a.resize(m, messageBytes)
	return m
}

// enforceLimits drops messages after an account has grown. The caller must hold mu.
func (a *Assembler) enforceLimits(grown *account) {
	for grown.size > maxSenderBytes {
		a.drop(grown.messages[0])
	}

	for a.size > maxTotalBytes {
		largest := grown
		for _, other := range a.accounts {
			if other.size > largest.size {
				largest = other
			}
		}
		a.drop(largest.messages[0])
	}
}

// drop forgets a message. The caller must hold mu.
func (a *Assembler) drop(m *message) {
	m.expiry.Stop()
	a.resize(m, 0)
	delete(a.messages, m.key)

	i := slices.Index(m.account.messages, m)
	m.account.messages = slices.Delete(m.account.messages, i, i+1)
	if len(m.account.messages) == 0 {
		delete(a.accounts, m.account.name)
	}
}

// resize sets the bytes that are charged for a message. The caller must hold mu.
func (a *Assembler) resize(m *message, size int) {
	a.size += size - m.size
	m.account.size += size - m.size
	m.size = size
}
