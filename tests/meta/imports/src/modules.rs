//! A crate's module tree, parsed from source, and name resolution within it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use proc_macro2::{TokenStream, TokenTree};
use syn::visit::{self, Visit};
use syn::{Attribute, Expr, ImplItem, Item, ItemMod, Lit, Meta, Type, UseTree};

/// The segments of a path. For a module, the path from the crate root; the root itself is empty.
pub(crate) type Segments = Vec<String>;

/// The names that one module defines and uses. Paths are stored as written.
#[derive(Default)]
pub(crate) struct Module {
    /// Child modules in the order of their declaration.
    pub(crate) children: Vec<String>,
    /// The items that this module defines, other than child modules.
    pub(crate) items: BTreeSet<String>,
    /// Every imported path and every path that occurs in the code.
    pub(crate) references: BTreeSet<Segments>,
    /// Types that have an inherent `impl` block in this module.
    pub(crate) extended_types: Vec<Segments>,
    imports: BTreeMap<String, Segments>,
    globs: Vec<Segments>,
}

/// The place where a name is defined.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Definition {
    pub(crate) module: Segments,
    /// The item's name within the module, or `None` if the name refers to the module itself.
    pub(crate) item: Option<String>,
}

/// All modules of one library or binary.
pub(crate) struct ModuleTree {
    pub(crate) modules: BTreeMap<Segments, Module>,
}

/// Name lookups that are in progress, tracked because glob imports can form loops.
type Pending = Vec<(Segments, String)>;

impl ModuleTree {
    /// Parses the crate whose root file is `root`.
    pub(crate) fn load(root: &Path) -> Self {
        let mut tree = Self { modules: BTreeMap::new() };
        tree.add_file(Segments::new(), root, root.parent().unwrap());
        tree
    }

    /// Resolves `path` as written in module `from`, following re-exports. Returns `None` for names outside
    /// this crate.
    pub(crate) fn resolve(&self, from: &[String], path: &[String]) -> Option<Definition> {
        self.resolve_path(from, path, false, &mut Pending::new())
    }

    fn add_file(&mut self, path: Segments, file: &Path, child_directory: &Path) {
        let source = fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
        let syntax = syn::parse_file(&source).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
        let items = if is_test_only(&syntax.attrs) { &[] } else { &syntax.items[..] };
        self.add_module(path, items, file, child_directory);
    }

    fn add_module(&mut self, path: Segments, items: &[Item], file: &Path, child_directory: &Path) {
        let mut module = Module::default();
        for item in items {
            let (attributes, name) = attributes_and_name(item);
            if is_test_only(attributes) {
                continue;
            }
            if let Item::Mod(child) = item {
                module.children.push(child.ident.to_string());
                self.add_child(&path, child, file, child_directory);
            } else {
                module.items.extend(name.map(ToString::to_string));
                module.visit_item(item);
            }
        }
        self.modules.insert(path, module);
    }

    fn add_child(&mut self, parent: &[String], child: &ItemMod, parent_file: &Path, directory: &Path) {
        let name = child.ident.to_string();
        let path = [parent, std::slice::from_ref(&name)].concat();
        let child_directory = directory.join(&name);
        if let Some((_, items)) = &child.content {
            self.add_module(path, items, parent_file, &child_directory);
        } else if let Some(relative) = path_attribute(&child.attrs) {
            let file = parent_file.with_file_name(relative);
            self.add_file(path, &file, file.parent().unwrap());
        } else {
            let flat = directory.join(format!("{name}.rs"));
            let file = if flat.exists() { flat } else { child_directory.join("mod.rs") };
            self.add_file(path, &file, &child_directory);
        }
    }

    /// Resolves a path. `is_prefix` means that more segments follow `path`, in which case a module takes
    /// precedence over a function of the same name.
    fn resolve_path(
        &self,
        from: &[String],
        path: &[String],
        is_prefix: bool,
        pending: &mut Pending,
    ) -> Option<Definition> {
        let mut module = from.to_vec();
        for (index, segment) in path.iter().enumerate() {
            match segment.as_str() {
                "crate" => module.clear(),
                "self" => {}
                "super" => drop(module.pop()?),
                name => {
                    let found = self.look_up(&module, name, is_prefix || index + 1 < path.len(), pending);
                    match found {
                        Some(Definition { module: inner, item: None }) => module = inner,
                        // The item was not found in the module's source, so assume that a macro defines it.
                        None if index > 0 => return Some(Definition { module, item: Some(name.to_owned()) }),
                        item_or_external => return item_or_external,
                    }
                }
            }
        }
        Some(Definition { module, item: None })
    }

    fn look_up(
        &self,
        path: &[String],
        name: &str,
        is_prefix: bool,
        pending: &mut Pending,
    ) -> Option<Definition> {
        let module = &self.modules[path];
        let is_item = module.items.contains(name);
        if module.children.iter().any(|child| child == name) && (is_prefix || !is_item) {
            return Some(Definition { module: [path, &[name.to_owned()]].concat(), item: None });
        }
        if is_item {
            return Some(Definition { module: path.to_vec(), item: Some(name.to_owned()) });
        }
        let lookup = (path.to_vec(), name.to_owned());
        if pending.contains(&lookup) {
            return None;
        }
        pending.push(lookup);
        let found = match module.imports.get(name) {
            Some(import) => self.resolve_path(path, import, is_prefix, pending),
            None => module.globs.iter().find_map(|glob| {
                let source =
                    self.resolve_path(path, glob, true, pending).filter(|source| source.item.is_none())?;
                self.look_up(&source.module, name, is_prefix, pending)
            }),
        };
        pending.pop();
        found
    }
}

impl Module {
    fn add_import(&mut self, prefix: &[String], tree: &UseTree) {
        let extended = |name: &syn::Ident| [prefix, &[name.to_string()]].concat();
        let (name, alias) = match tree {
            UseTree::Path(path) => return self.add_import(&extended(&path.ident), &path.tree),
            UseTree::Group(group) => {
                return group.items.iter().for_each(|tree| self.add_import(prefix, tree));
            }
            UseTree::Glob(_) => {
                self.references.insert(prefix.to_vec());
                return self.globs.push(prefix.to_vec());
            }
            UseTree::Name(name) => (&name.ident, None),
            UseTree::Rename(rename) => (&rename.ident, Some(rename.rename.to_string())),
        };
        let path = if name == "self" { prefix.to_vec() } else { extended(name) };
        self.imports.insert(alias.unwrap_or_else(|| path[path.len() - 1].clone()), path.clone());
        self.references.insert(path);
    }

    /// Records every `a::b` in the arguments of a macro or attribute, which `syn` does not parse.
    fn add_paths_in(&mut self, tokens: TokenStream) {
        let mut path = Segments::new();
        let mut colons = 0;
        for token in tokens {
            match token {
                TokenTree::Ident(name) => {
                    if colons != 2 {
                        path.clear();
                    }
                    path.push(name.to_string());
                    if path.len() > 1 {
                        self.references.insert(path.clone());
                    }
                }
                TokenTree::Punct(punct) if punct.as_char() == ':' => {
                    colons += 1;
                    continue;
                }
                TokenTree::Group(group) => {
                    path.clear();
                    self.add_paths_in(group.stream());
                }
                TokenTree::Punct(_) | TokenTree::Literal(_) => path.clear(),
            }
            colons = 0;
        }
    }
}

impl Visit<'_> for Module {
    fn visit_item_use(&mut self, item: &syn::ItemUse) {
        if item.leading_colon.is_none() {
            self.add_import(&[], &item.tree);
        }
    }

    fn visit_item_impl(&mut self, item: &syn::ItemImpl) {
        if let (None, Type::Path(extended)) = (&item.trait_, &*item.self_ty) {
            self.extended_types.push(segments(&extended.path));
        }
        visit::visit_item_impl(self, item);
    }

    fn visit_impl_item(&mut self, item: &ImplItem) {
        if !matches!(item, ImplItem::Fn(function) if is_test_only(&function.attrs)) {
            visit::visit_impl_item(self, item);
        }
    }

    fn visit_expr_path(&mut self, expression: &syn::ExprPath) {
        // Skip a single identifier: it is usually a local variable, and an imported name is already recorded
        // through its `use`.
        if expression.path.get_ident().is_none() {
            visit::visit_expr_path(self, expression);
        }
    }

    fn visit_path(&mut self, path: &syn::Path) {
        if path.leading_colon.is_none() {
            self.references.insert(segments(path));
        }
        visit::visit_path(self, path);
    }

    fn visit_macro(&mut self, call: &syn::Macro) {
        if call.path.get_ident().is_none() {
            self.visit_path(&call.path);
        }
        self.add_paths_in(call.tokens.clone());
    }

    fn visit_attribute(&mut self, attribute: &Attribute) {
        if let Meta::List(list) = &attribute.meta {
            self.add_paths_in(list.tokens.clone());
        }
    }
}

fn segments(path: &syn::Path) -> Segments {
    path.segments.iter().map(|segment| segment.ident.to_string()).collect()
}

fn attributes_and_name(item: &Item) -> (&[Attribute], Option<&syn::Ident>) {
    match item {
        Item::Const(item) => (&item.attrs, Some(&item.ident)),
        Item::Enum(item) => (&item.attrs, Some(&item.ident)),
        Item::Fn(item) => (&item.attrs, Some(&item.sig.ident)),
        Item::Impl(item) => (&item.attrs, None),
        Item::Macro(item) => (&item.attrs, item.ident.as_ref()),
        Item::Mod(item) => (&item.attrs, Some(&item.ident)),
        Item::Static(item) => (&item.attrs, Some(&item.ident)),
        Item::Struct(item) => (&item.attrs, Some(&item.ident)),
        Item::Trait(item) => (&item.attrs, Some(&item.ident)),
        Item::Type(item) => (&item.attrs, Some(&item.ident)),
        Item::Use(item) => (&item.attrs, None),
        _ => (&[], None),
    }
}

/// Recognizes `#[cfg(test)]` and `#[cfg(all(test, ..))]`.
fn is_test_only(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| match &attribute.meta {
        Meta::List(list) if list.path.is_ident("cfg") => {
            let condition = list.tokens.to_string().replace(' ', "");
            condition == "test" || condition.starts_with("all(test,")
        }
        _ => false,
    })
}

fn path_attribute(attributes: &[Attribute]) -> Option<String> {
    let attribute = attributes.iter().find(|attribute| attribute.path().is_ident("path"))?;
    match &attribute.meta.require_name_value().ok()?.value {
        Expr::Lit(syn::ExprLit { lit: Lit::Str(path), .. }) => Some(path.value()),
        _ => None,
    }
}
