// Adapts /join to its link. Browsers do not send a link's fragment, which holds the invite, so only a script can.
"use strict";

const instructions = document.getElementById("instructions");
const placeholder = document.getElementById("placeholder");
const joined = document.getElementById("joined");
const crawlingHtml = instructions.innerHTML;

function showInstructions() {
  const [, trusted, compute] = /^#?(trusted-)?(compute-)?/.exec(location.hash);
  instructions.innerHTML = compute ? document.getElementById("compute").innerHTML : crawlingHtml;
  document.getElementById("trusted").hidden = !trusted;
  // Social sites and newsletters add a query to links.
  const link = location.origin + location.pathname + location.hash;
  // The user pastes these into a shell, so accept only the characters of a join link.
  const match = /^([\w.:/[\]%~-]+)\/join#[\w.-]+$/.exec(link);
  placeholder.hidden = match !== null;
  if (match === null) return;
  for (const code of instructions.querySelectorAll(".copyable code")) {
    // The visitor may reach the root at another address than the one it publishes, for example through a tunnel.
    code.textContent = code.textContent.replaceAll(instructions.dataset.root, match[1]).replace("'LINK'", `'${link}'`);
  }
}

// Returns null if the root cannot tell now. The worker reports any problem later.
async function fetchState(fragment) {
  try {
    const response = await fetch("v1/link-checks", {
      method: "POST",
      headers: { "Content-Type": "application/json" },
      body: JSON.stringify({ fragment }),
    });
    return response.ok ? (await response.json()).data.state : null;
  } catch {
    return null;
  }
}

function showState(state) {
  for (const problem of document.querySelectorAll("[data-state]")) problem.hidden = problem.dataset.state !== state;
  instructions.hidden = state !== null && state !== "valid";
  if (instructions.hidden) placeholder.hidden = true;
  // An owner returns with a used invite, to manage or upgrade the worker.
  joined.hidden = state !== "ended" && state !== "suspended";
}

async function update() {
  const hash = location.hash;
  showInstructions();
  showState(null);
  instructions.ariaBusy = "true";
  const state = hash ? await fetchState(hash.slice(1)) : null;
  if (hash !== location.hash) return;
  showState(state);
  instructions.ariaBusy = "false";
}

joined.querySelector("button").addEventListener("click", () => {
  instructions.hidden = false;
  joined.hidden = true;
});
addEventListener("hashchange", update);
update();
