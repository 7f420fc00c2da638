// The request ids of a call that waits. The server repeats a denial for the same id, so the next attempt needs another.
// Every package derives the same ids, so that a retry from any process finds the attempt that was admitted.

package leasehold

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
)

const (
	// The server's bound.
	idBytesMax = 128
	// Bounds each generation of admittedIDs. The refund of an older check is sent under the caller's id.
	admittedMax = 10_000
)

func attemptID(firstID string, attempt int) string {
	if firstID == "" || attempt == 0 {
		return firstID
	}
	if id := fmt.Sprintf("%s#%d", firstID, attempt); len(id) <= idBytesMax {
		return id
	}
	return fmt.Sprintf("%x#%d", sha256.Sum256([]byte(firstID)), attempt)
}

// jitterOf is from 0 to 1. It follows from the id, so that a retry of the whole call gets as far within the same wait.
func jitterOf(sentID string) float64 {
	if sentID == "" {
		return rand.Float64()
	}
	return float64(sha256.Sum256([]byte(sentID))[0]) / 256
}

// needsNewID is false if only a failure mode refused. That attempt may have been charged, and its id finds the charge.
func needsNewID(refusal Decision) bool {
	return !refusal.Degraded || slices.ContainsFunc(refusal.Matched, func(m MatchedRule) bool {
		return !m.Allowed && !m.Shadow && m.Source != "" && m.Source != "fallback"
	})
}

// hasCallerID means that the caller's retry may hold the same reservation, so the client must not cancel it.
func (c call) hasCallerID() bool { return c.RequestID != "" && !c.generatedID }

// admittedIDs has the ids under which calls were admitted after waiting. A refund under the denied first id credits nothing.
type admittedIDs struct {
	mu           sync.Mutex
	newer, older map[string]string
}

func (a *admittedIDs) record(callerID string, decision Decision) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !decision.Allowed || decision.RequestID == callerID {
		delete(a.newer, callerID)
		delete(a.older, callerID)
		return
	}
	if a.newer == nil || len(a.newer) >= admittedMax {
		a.newer, a.older = map[string]string{}, a.newer
	}
	a.newer[callerID] = decision.RequestID
}

func (a *admittedIDs) resolve(callerID string) string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return cmp.Or(a.newer[callerID], a.older[callerID], callerID)
}
