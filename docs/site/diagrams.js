// Draws the `mermaid` blocks. The library is large, so only pages with a diagram load it.
(() => {
  const blocks = document.querySelectorAll("code.language-mermaid");
  if (blocks.length === 0) return;

  for (const block of blocks) {
    const diagram = document.createElement("pre");
    diagram.className = "mermaid";
    diagram.textContent = block.textContent;
    block.parentElement.replaceWith(diagram);
  }

  const library = document.createElement("script");
  library.src = `${path_to_root}mermaid.min.js`;
  library.onload = () => {
    // Narrow participants keep the text legible on a phone.
    const sequence = { width: 90, height: 40, actorMargin: 50, diagramMarginX: 10, mirrorActors: false };
    mermaid.initialize({ startOnLoad: false, theme: "neutral", sequence });
    mermaid.run();
  };
  document.head.append(library);
})();
