// Copy buttons for commands.
"use strict";

document.documentElement.classList.add("can-copy");
document.addEventListener("click", ({ target }) => {
  if (!target.matches(".copyable button")) return;
  for (const button of document.querySelectorAll(".copyable button")) button.textContent = "Copy";
  getSelection().selectAllChildren(target.previousElementSibling);
  // navigator.clipboard is unavailable on plain HTTP, which roots on a local network use.
  target.textContent = document.execCommand("copy") ? "Copied" : "Press Ctrl-C";
});
